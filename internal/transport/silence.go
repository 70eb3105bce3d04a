package transport

import (
	"errors"
	"net"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// snapshotSilence is how long a line may stand still under a snapshot, which would have to begin anew.
const snapshotSilence = 30 * time.Second

// patientReader reads a stream's connection, and judges by what it hears whether the other side lives.
//
// How fast a line is says nothing about that. It may carry a snapshot for hours, and a proxy or the kernel may swallow
// megabytes at once and then nothing for a while. But both sides say something several times in each time-out, so silence
// means death, whatever the rate. A write, which cannot tell a slow line from a dead one, may therefore last for as long as
// the other side is heard. Where that one hears nothing, it breaks the stream itself.
//
// A dialled client must also take what it is sent: there are thousands, and answers to one that takes nothing would fill its
// member's memory.
type patientReader struct {
	s     *Stream
	set   time.Time // when the deadlines were moved last
	heard time.Time // of a snapshot stream: when something came last
	long  bool      // it reads what takes a slow line a while
}

func (r *patientReader) Read(p []byte) (int, error) {
	s := r.s
	for late := false; ; late = true {
		// Moving deadlines costs more than looking at the clock. At least 3/4 of the time-out is always left.
		now := time.Now()
		if late {
			// It may have been this process that slept. What came meanwhile is there to be read.
			if err := s.conn.SetReadDeadline(now.Add(s.timeout / 8)); err != nil {
				return 0, err
			}
			r.set = time.Time{}
		} else if now.Sub(r.set) > s.timeout/4 {
			if err := s.bear(now); err != nil {
				return 0, err
			}
			r.set = now
		}
		n, err := s.conn.Read(p)
		if r.long {
			s.brought.Store(int64(s.age()))
		}
		var silent net.Error
		if n > 0 || !errors.As(err, &silent) || !silent.Timeout() {
			if s.purpose == wire.Snapshot {
				r.heard = time.Now()
			}
			return n, err
		}
		// A connection that does not wait at all will not be asked again and again.
		if late && (time.Since(now) < s.timeout/16 || !s.stands(time.Since(r.heard))) {
			return 0, err
		}
	}
}

// bear moves the deadlines, because the other side was just heard.
func (s *Stream) bear(now time.Time) error {
	if s.purpose == wire.Client {
		return s.conn.SetReadDeadline(now.Add(s.timeout))
	}
	if s.writeTime == s.timeout {
		return s.conn.SetDeadline(now.Add(s.timeout))
	}
	return errors.Join(s.conn.SetReadDeadline(now.Add(s.timeout)), s.conn.SetWriteDeadline(now.Add(s.writeTime)))
}

// stands reports whether a stream that was silent for so long is waited for all the same, because it carries a snapshot.
// Raft's main goroutine waits with it, so nobody else gets a word in. Nobody else has one to say, until somebody speaks in
// a newer term: a candidate that needs this node's vote, or the next leader.
func (s *Stream) stands(silent time.Duration) bool {
	term := s.term.Load()
	return term != 0 && silent < snapshotSilence && s.t.newest.Load() <= term
}

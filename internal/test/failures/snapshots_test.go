package failures

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// injectSnapshotErrors makes a node's snapshots fail while withoutInodes names the node.
func (s *monitored) injectSnapshotErrors(o *chubby.Options) {
	id, disk := o.ID, o.Hooks.Storage
	o.Hooks.Storage = func(op string) error {
		if op == "snapshot" && s.withoutInodes.Load() == id {
			return syscall.ENOSPC
		}
		return disk(op)
	}
}

func withShortLog(o *chubby.Options) { o.MaxLogBytes = 1 << 20 }

// leaveBehind stops a follower, and writes 1.5 MiB. With withShortLog, the follower then needs a snapshot.
func (s *monitored) leaveBehind() (follower int) {
	follower = s.raftFollower()
	s.Kill(follower, s.Cell.Stop)
	leader := s.Cell.Leader()
	for i := range 96 {
		_, err := leader.Set(s.Context(), fmt.Sprint("/key", i), make([]byte, 16<<10))
		s.Must(err)
	}
	s.Must(leader.Snapshot(s.Context()))
	return follower
}

// failSnapshots restarts a follower that needs a snapshot, and cannot store any.
func (s *monitored) failSnapshots() {
	i := s.leaveBehind()
	s.withoutInodes.Store(fmt.Sprint("n", i))
	s.Cleanup(func() { s.withoutInodes.Store("") }) // The cell's cleanup waits until all nodes have caught up.
	s.restart(i)
}

// A voter for which every snapshot fails is reported with advice on its disk, until that disk is repaired.
func TestReportOfFailingSnapshotsEndsWithRepair(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := startService(t, true, withShortLog)
		s.failSnapshots()
		s.pass(scrapeInterval)
		text := s.status().Text()
		if !strings.Contains(text, "none may fail") || !strings.Contains(text, fmt.Sprint("inodes of ", s.withoutInodes.Load())) {
			t.Errorf("before the repair, status says\n%s", text)
		}
		s.withoutInodes.Store("")
		s.pass(scrapeInterval)
		report := s.status()
		if !report.OK() || s.largest("chubby_member_stalled") != 0 || s.largest("chubby_failures_tolerated") != 1 {
			t.Errorf("after the repair, status says\n%s", report.Text())
		}
	})
}

// thinNetwork sends 16 KiB a second on each new connection to the address in to.
type thinNetwork struct {
	chubby.Network
	to *atomic.Value
}

func (n thinNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil || n.to.Load() != addr {
		return conn, err
	}
	return thinConn{conn}, nil
}

type thinConn struct{ net.Conn }

func (c thinConn) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, 2<<10) {
		time.Sleep(time.Duration(len(part)) * time.Second / (16 << 10))
		n, err := c.Conn.Write(part)
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

// A voter does not count as stalled while its snapshot progresses, although the transfer takes over a minute.
func TestSlowSnapshotRaisesNoAlarm(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var thin atomic.Value
		s := startService(t, true, withShortLog, func(o *chubby.Options) { o.Network = thinNetwork{o.Network, &thin} })
		i := s.leaveBehind()
		thin.Store(fmt.Sprintf("n%d:1", i))
		s.restart(i)
		began := time.Now()
		for ; !s.Cell.Node(i).Status().Ready; time.Sleep(time.Second) {
			if took := time.Since(began); s.largest("chubby_member_stalled") != 0 || took > 5*time.Minute {
				t.Fatalf("after %v, status says\n%s", took, s.status().Text())
			}
		}
		if took, size := time.Since(began), s.Cell.Node(i).Status().SnapshotBytes; took < time.Minute || size < 96*16<<10 {
			t.Errorf("the voter has caught up in %v with a snapshot of %d bytes, so the test shows nothing", took, size)
		}
	})
}

package transport

import (
	"errors"
	"net"
	"sync"
	"time"
)

// HandshakeRace is a race between the connections on which one client waits for a handshake at
// several members, of which one is enough. When one member responds, the client closes the
// connections that have had no response, which have cost their members almost nothing. A handshake
// that a member has begun is finished.
type HandshakeRace struct {
	mu         sync.Mutex
	conns      map[*racingConn]struct{}
	answeredAt time.Time
}

// ErrLostRace means that a connection was closed because another one in its race got a response.
var ErrLostRace = errors.New("a member has responded on another connection first")

// racingConn is a connection in a HandshakeRace. Its first byte from the member closes the race's
// connections that have had no response.
type racingConn struct {
	net.Conn
	race     *HandshakeRace
	answered bool // the member has sent a byte; written by the reader, under race.mu
	lost     bool // closeUnanswered has chosen the connection; guarded by race.mu
}

// HasConn reports whether a member has accepted a connection, which shows at least that its machine
// is up.
func (t *HandshakeRace) HasConn() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.conns) > 0
}

// AnsweredAt returns when a member last began a handshake, or the zero time if none has.
func (t *HandshakeRace) AnsweredAt() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.answeredAt
}

// add enters a new connection into the race. The caller calls remove when the handshake has ended.
func (t *HandshakeRace) add(conn net.Conn) *racingConn {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conns == nil {
		t.conns = make(map[*racingConn]struct{})
	}
	w := &racingConn{Conn: conn, race: t}
	t.conns[w] = struct{}{}
	return w
}

// remove takes a connection out of the race, and reports whether it has lost.
func (t *HandshakeRace) remove(w *racingConn) (lost bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.conns, w)
	return w.lost
}

// closeUnanswered closes the connections on which the member has not begun the handshake.
func (t *HandshakeRace) closeUnanswered() {
	t.mu.Lock()
	var losers []*racingConn
	for w := range t.conns {
		if !w.answered {
			w.lost = true
			losers = append(losers, w)
		}
	}
	t.mu.Unlock()
	for _, w := range losers {
		_ = w.Close() // the waiting handshake fails with an error
	}
}

func (w *racingConn) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if n > 0 && !w.answered {
		w.race.mu.Lock()
		w.answered, w.race.answeredAt = true, time.Now()
		w.race.mu.Unlock()
		w.race.closeUnanswered()
		// The handshake gets a full helloTimeout, however little of handshakeWaitTimeout was left.
		err = errors.Join(err, w.SetDeadline(time.Now().Add(helloTimeout)))
	}
	return n, err
}

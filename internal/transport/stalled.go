package transport

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// A line that loses large packets also loses TLS handshakes, so a member that was restarted behind
// it never answers. A frozen process looks the same: its kernel accepts connections, and no
// handshake ends. But only a process that runs closes a silent connection after helloTimeout, and
// the packet that tells so is small.

// stalledHello is the error of a connection that was accepted, and whose handshake never ended.
type stalledHello struct {
	error
	addr string
}

func (e stalledHello) Unwrap() error { return e.error }

// RunsUnreached reports whether a server's process runs although no handshake with it ends. It does
// not block: it starts a probe if needed, and later calls have the result.
func (t *Transport) RunsUnreached(id raft.ServerID) bool {
	t.mu.Lock()
	p := t.mu.peers[id]
	t.mu.Unlock()
	if p == nil {
		return false
	}
	p.mu.Lock()
	var stalled stalledHello
	stalls := errors.As(p.mu.line.fault, &stalled) && time.Since(p.mu.line.at) < faultLasts
	runs := stalls && time.Since(p.mu.line.ran) < faultLasts
	p.mu.Unlock()
	if stalls && !runs && p.probing.CompareAndSwap(false, true) {
		t.TryGo(func() {
			defer p.probing.Store(false)
			if t.hangsUp(p.ctx, stalled.addr) {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.mu.line.ran = time.Now()
			}
		})
	}
	return runs
}

// hangsUp reports whether the process at addr closes a silent connection when a node would. A proxy
// without a node behind it closes the connection sooner.
func (t *Transport) hangsUp(ctx context.Context, addr string) bool {
	conn, err := t.connect(ctx, addr)
	if err != nil {
		return false
	}
	defer t.drop(conn)
	began := time.Now()
	if conn.SetReadDeadline(began.Add(2*helloTimeout)) != nil {
		return false
	}
	_, err = conn.Read(make([]byte, 1))
	var netErr net.Error
	timedOut := errors.As(err, &netErr) && netErr.Timeout()
	return err != nil && !timedOut && time.Since(began) > helloTimeout/2
}

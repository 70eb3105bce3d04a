package chubbygrpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/serving"
)

const (
	// probeTimeout leaves room for two lost SYN packets, or for a long pause of a live process.
	probeTimeout = 5 * time.Second
	// lateResponseTime is how long a former leader that still listens may take to respond after its
	// session has ended. In a planned handover, the session lasts until the program closes its node.
	lateResponseTime = 15 * time.Second
	// probeGreeting is HTTP/2's preface. A server responds to it, or hangs up if it expects TLS.
	// The preface ends with a SETTINGS frame, for which a multiplexer such as cmux waits.
	probeGreeting = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
)

// prober finds out whether former leaders are frozen.
//
// A frozen server sends nothing and closes nothing. To a unary call, so does a server that lives and
// is slow, whose calls a rolling restart must not lose. The cell does not say why a leadership has
// ended, so the prober tells the two apart by how they react to a new connection. A proxy accepts that
// connection for both, but only a process that lives can keep its session.
type prober struct {
	client *chubby.Client
	life   context.Context                                 // ends all probes
	dialer func(context.Context, string) (net.Conn, error) // the program's own, or nil
	probes sync.Map                                        // *probe by address, while it runs
}

// probe is one new connection. All calls that wait for a server share it.
type probe struct {
	done     chan struct{}
	reaction reaction // valid when done is closed
}

type reaction int

const (
	silent    reaction = iota // the process is frozen, or its machine is cut off
	listening                 // the process lives, but may hang; or a proxy responds for it
	refusing                  // GracefulStop has closed the listener, and finishes the calls
)

// awaitFrozen probes a former leader until a call to it is hopeless. It returns false if ctx ends
// before. The call was sent to peer, which gRPC has reached by the published address.
func (p *prober) awaitFrozen(ctx context.Context, former *serving.Leader, peer net.Addr) bool {
	// A DNS name may be gone while its server still finishes calls. But the program's own dialer may
	// understand only the published address.
	addr := fmt.Sprint(peer) // a connection of the program's dialer may give a nil pointer
	if p.dialer != nil {
		addr = cmp.Or(serving.HostPort(former.Value), addr)
	}
	lastAlive, stopping, ended := time.Now(), false, false
	for ctx.Err() == nil && p.life.Err() == nil {
		r := p.shareProbe(addr)
		stopping = stopping || r == refusing // whoever listens after that is a new process
		switch {
		case r == silent:
			return ctx.Err() == nil
		case stopping: // GracefulStop may take any time, even without a session
		case !ended:
			asking, cancel := context.WithTimeout(ctx, probeTimeout) // the probes must continue without a quorum
			if ended = former.HasSessionEnded(asking, p.client); !ended {
				lastAlive = time.Now()
			}
			cancel()
		case time.Since(lastAlive) >= lateResponseTime:
			return ctx.Err() == nil
		}
	}
	return false
}

// shareProbe runs a probe, or joins the one that runs. Unless the server is silent, a probe includes
// the pause before the next one.
func (p *prober) shareProbe(addr string) reaction {
	stored, joined := p.probes.LoadOrStore(addr, &probe{done: make(chan struct{})})
	shared := stored.(*probe)
	if joined {
		<-shared.done
		return shared.reaction
	}
	defer close(shared.done)
	defer p.probes.Delete(addr)
	if shared.reaction = p.connect(addr); shared.reaction != silent {
		select {
		case <-time.After(serving.Silence):
		case <-p.life.Done():
		}
	}
	return shared.reaction
}

// connect opens a connection to addr, and returns the server's reaction. An error that says nothing
// about the server counts as a refusal, so that the call is kept.
func (p *prober) connect(addr string) reaction {
	deadline := time.Now().Add(probeTimeout)
	ctx, cancel := context.WithDeadline(p.life, deadline)
	defer cancel()
	r := refusing
	conn, err := p.dial(ctx, addr)
	if err == nil {
		r = listening
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		// The kernel accepts connections for a frozen process, so only a read shows that it runs.
		if _, err = io.WriteString(conn, probeGreeting); err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
	}
	timedOut := err != nil && !time.Now().Before(deadline)
	if timedOut || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH) {
		return silent
	}
	return r
}

func (p *prober) dial(ctx context.Context, addr string) (net.Conn, error) {
	if p.dialer != nil {
		return p.dialer(ctx, addr)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

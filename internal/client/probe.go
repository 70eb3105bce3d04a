package client

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

const (
	probeTime  = 5 * time.Second // after which an address counts as silent
	probePause = 50 * time.Millisecond
)

// Asker asks a node that is known by its address alone; see transport.Transport.CallAddr.
type Asker interface {
	CallAddr(ctx context.Context, addr string, k wire.Kind, payload []byte) (transport.PeerInfo, []byte, error)
}

// Probe asks at each address that is known for what the node there knows of itself.
func (r *Cell) Probe(ctx context.Context) []cell.Told {
	r.mu.Lock()
	var addrs []string
	for _, l := range r.mu.links {
		addrs = append(addrs, l.addr)
	}
	r.mu.Unlock()
	return Probe(ctx, r.transport, addrs, nil)
}

// Probe asks the node at each of addrs for what it knows of itself: alone and at the same time, so that a silent one delays no
// other. It gives the answers in the order of addrs, no later than ctx ends.
// The question may be nil; a node of an older release ignores it.
func Probe(ctx context.Context, t Asker, addrs []string, question []byte) []cell.Told {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	all := make([]cell.Told, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			all[i].Addr = addr
			all[i].Status, all[i].Err = probe(ctx, t, addr, question)
		})
	}
	wg.Wait()
	return all
}

// probe asks again while the node there may be starting, or what was sent may have got lost.
func probe(ctx context.Context, t Asker, addr string, question []byte) ([]byte, error) {
	for {
		_, b, err := t.CallAddr(ctx, addr, wire.KindStatus, question)
		err = unwrapped(err)
		if errors.Is(err, transport.ErrNoHandler) {
			err = older(ctx, t, addr, err)
		}
		switch passes := errors.Is(err, transport.ErrNoHandler) || errors.Is(err, context.DeadlineExceeded); {
		case err == nil:
			return b, nil
		case ctx.Err() != nil:
			return nil, silent(ctx, err)
		case !passes:
			return nil, trouble(err)
		}
		if !sleep(ctx, pace.Jitter(probePause), nil) {
			return nil, silent(ctx, err)
		}
	}
}

// unwrapped gives what kept a question from being sent: who asked knows the address.
func unwrapped(err error) error {
	if list, ok := err.(interface{ Unwrap() []error }); ok && errors.Is(err, transport.ErrNotSent) {
		causes := list.Unwrap()
		return causes[len(causes)-1]
	}
	return err
}

// silent says how far it came with a node that did not answer in time.
func silent(ctx context.Context, last error) error {
	var dial *net.OpError
	switch {
	case errors.Is(last, transport.ErrNoHandler):
		return fmt.Errorf("the node there is starting: %w", ctx.Err())
	case errors.As(last, &dial) && dial.Op == "dial":
		return fmt.Errorf("silent: no connection; the machine is down, or something between drops what is sent: %w", ctx.Err())
	}
	return fmt.Errorf("silent: it takes connections and says nothing; it hangs, or is not chubby: %w", ctx.Err())
}

// older tells a node of the first release, which knows no such question, from one that is only starting. It gives err for the latter.
func older(ctx context.Context, t Asker, addr string, err error) error {
	_, b, foundErr := t.CallAddr(ctx, addr, wire.KindFound, nil)
	if foundErr != nil {
		return err
	}
	var a struct{ Cell, ID string }
	_ = json.Unmarshal(b, &a) // its names are a courtesy
	return fmt.Errorf("%w: node %q of cell %q has an older release, which does not tell its status; upgrade it", fault.ErrConflict, a.ID, a.Cell)
}

// trouble says in few words what is wrong with an address. Its cause stays for errors.Is and errors.As.
func trouble(err error) error {
	var name *net.DNSError
	var record tls.RecordHeaderError
	switch {
	case err == nil, errors.Is(err, fault.ErrConflict):
		return err
	case errors.As(err, &name) && name.IsNotFound:
		return fmt.Errorf("no such name: %w", name)
	case errors.As(err, &name):
		return fmt.Errorf("the name cannot be looked up: %w", name)
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w: nobody listens there", syscall.ECONNREFUSED)
	case errors.Is(err, wire.ErrMagic), errors.As(err, &record):
		return fmt.Errorf("not chubby: something else answers there, or one side has Secret or TLS and the other has not: %w", err)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET):
		return fmt.Errorf("one side has Secret or TLS and the other has not; or it is not chubby: it hung up on the greeting: %w", err)
	}
	return impostor(err)
}

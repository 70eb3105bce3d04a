package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport/lifeline"
)

// A lifeline begins like every stream, with TLS and a hello. It has no frames: after the welcome the
// connection belongs to package lifeline.

// maxLifelines bounds the accepted lifelines of dialled clients. Those of members count as streams.
const maxLifelines = maxClients

// LifelinesUnsupported returns why this transport can carry no lifelines, or nil.
func (t *Transport) LifelinesUnsupported() error {
	switch t.cfg.Network.(type) {
	case TCP:
		return lifeline.Supported()
	case lifeline.Network:
		return nil
	}
	// Its owner may close what it has returned, and that would look like the end of the process.
	return fmt.Errorf("%w: the program has a Network of its own", lifeline.ErrUnsupported)
}

func (t *Transport) socketOf(raw net.Conn) (lifeline.Socket, error) {
	if err := t.LifelinesUnsupported(); err != nil {
		return nil, err
	}
	if model, ok := t.cfg.Network.(lifeline.Network); ok {
		return model.SocketOf(raw)
	}
	return lifeline.KernelSocket(raw)
}

// DialLifeline connects to a member directly, never through a relay. Close does not close the
// connection: only its holder may.
func (t *Transport) DialLifeline(ctx context.Context, to lifeline.Member) (lifeline.Conn, error) {
	addrs := []string{to.Addr}
	if t.cfg.Resolve != nil {
		addrs = t.cfg.Resolve(raft.ServerID(to.Server), raft.ServerAddress(to.Addr))
	}
	var first error
	for _, addr := range addrs {
		c, err := t.dialLifelineAt(ctx, addr, to)
		if err == nil || errors.Is(err, lifeline.ErrUnsupported) || errors.Is(err, lifeline.ErrRefused) {
			return c, err
		}
		if first == nil {
			first = err
		}
	}
	if first == nil {
		first = fmt.Errorf("no address of %s is known", to.ID)
	}
	return lifeline.Conn{}, first
}

func (t *Transport) dialLifelineAt(ctx context.Context, addr string, to lifeline.Member) (lifeline.Conn, error) {
	t.cfg.Gate.Wait()
	dial := t.cfg.Network.Dial
	if _, ok := t.cfg.Network.(TCP); ok {
		dial = dialPlainTCP
	}
	raw, err := t.dialWith(ctx, addr, dial)
	if err != nil {
		return lifeline.Conn{}, err
	}
	socket, err := t.socketOf(raw)
	if err != nil {
		_ = raw.Close()
		return lifeline.Conn{}, err
	}
	s, err := t.handshakeAsDialler(ctx, raw, &wire.Hello{
		Purpose: wire.Lifeline,
		Cell:    to.Cell,
		Server:  string(t.Server()),
		ID:      t.cfg.ID,
		To:      to.Server,
		Level:   t.cfg.Level,
	})
	if err != nil {
		_ = raw.Close()
		return lifeline.Conn{}, explainRefusal(err)
	}
	s.cancel() // nobody reads or writes it as a Stream
	return lifeline.Conn{Stream: s.conn, Socket: socket}, nil
}

// dialPlainTCP dials without Multipath TCP, which GODEBUG can make the default and which is not signed.
func dialPlainTCP(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	d.SetMultipathTCP(false)
	return d.DialContext(ctx, "tcp", addr)
}

// explainRefusal makes lifeline.ErrRefused of the answers of a member that are likely to last.
func explainRefusal(err error) error {
	switch {
	case errors.Is(err, ErrNoHandler):
		return fmt.Errorf("%w: it has an older release", lifeline.ErrRefused)
	case errors.Is(err, fault.ErrConflict), errors.Is(err, fault.ErrOverloaded):
		return fmt.Errorf("%w: %v", lifeline.ErrRefused, err)
	}
	return err
}

// checkClientLifelineHello is judge for the lifeline of a dialled client, which knows the cell's id by then.
func (t *Transport) checkClientLifelineHello(h *wire.Hello, from PeerInfo) error {
	if err := t.checkClientHello(from); err != nil {
		return err
	}
	if cell := t.CellID(); h.Cell != cell {
		return fmt.Errorf("%w: %s belongs to cell %x, not %x", fault.ErrWrongCell, t.Server(), cell, h.Cell)
	}
	return nil
}

// acceptLifeline welcomes a lifeline that judge has let in, and hands it to Config.Lifeline.
func (t *Transport) acceptLifeline(raw, conn net.Conn, from PeerInfo) error {
	if t.cfg.Lifeline == nil {
		return t.refuse(conn, fmt.Errorf("%w: %s", ErrNoHandler, wire.Lifeline))
	}
	socket, err := t.socketOf(raw)
	if err != nil {
		return t.refuse(conn, fmt.Errorf("%w: %v", fault.ErrConflict, err))
	}
	places := t.nodeSlots
	if from.ID == "" {
		places = t.lifelineSlots
		if isLowOnDescriptors(raw) {
			return t.refuse(conn, fmt.Errorf("%w: too many open files", fault.ErrOverloaded))
		}
	}
	select {
	case places <- struct{}{}:
	default:
		return t.refuse(conn, fmt.Errorf("%w: %d lifelines are open", fault.ErrOverloaded, cap(places)))
	}
	err = errors.Join(t.writeWelcome(conn, nil), raw.SetDeadline(time.Time{}))
	// In a new goroutine: the handshake has grown the stack of this one, and there may be thousands.
	if err == nil && !t.TryGo(func() {
		defer func() { <-places }()
		defer t.closeConn(raw)
		t.cfg.Lifeline(t.ctx, from, lifeline.Conn{Stream: conn, Socket: socket})
	}) {
		err = fault.ErrClosed
	}
	if err != nil {
		<-places
	}
	return err
}

package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// The line between two members may break while both reach a third. Then the streams between them go through that one:
//
//	peer.around       asks the other members for a relay, and greets the peer through it as ever
//	  Stream.pass       there: carries the bytes to and fro, unread
//	link.straighten   gives the relay up when the line is back
//
// Why that is safe: see argument.go.

const (
	relayPause   = time.Second     // after no member could relay; twice as long after the next time, and so on
	relayPauses  = 8 * time.Second // at most: sessions last longer than that
	straightenIn = 5 * time.Second // between two looks whether the line is back
	faultLasts   = 4 * straightenIn
)

// line is what this node knows of its own way to a peer.
type line struct {
	fault     error     // why the peer did not answer when it was dialled last; nil = it did
	at        time.Time // when that was; after faultLasts it says nothing, since a line that is needed is tried all the time
	notBefore time.Time // it is not tried again before, because it loses what is large
	ran       time.Time // when its process was last seen to run, while no handshake ended
	told      bool      // that it is broken
	pause     time.Duration
	next      time.Time // nobody is asked for a relay before
}

var errStraight = errors.New("the line is back, so no relay is needed")

// unreachable notes that none of the peer's addresses led to it.
func (p *peer) unreachable(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.line.fault, p.mu.line.at = err, time.Now()
}

// reached notes that one did.
func (p *peer) reached() {
	p.mu.Lock()
	told := p.mu.line.told
	p.mu.line = line{}
	p.mu.Unlock()
	if told {
		p.t.c.Logger.Info("line to member mended", "member", NodeID(p.id))
	}
}

// isCut reports whether a relay should be asked for.
func (p *peer) isCut() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l, now := &p.mu.line, time.Now()
	return l.fault != nil && (now.Sub(l.at) < faultLasts || now.Before(l.notBefore)) && p.mu.listed && !now.Before(l.next)
}

// around opens a stream to the peer through another member. If that fails, the error is that of the line.
func (p *peer) around(purpose purpose) (*Stream, error) {
	s, err := p.relayed(purpose)
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &p.mu.line
	if err == nil {
		l.pause = 0
		return s, nil
	}
	l.pause = min(max(2*l.pause, relayPause), relayPauses)
	l.next = time.Now().Add(l.pause)
	if l.fault != nil {
		err = l.fault
	}
	return nil, err
}

// tellBroken logs that the line to the peer is broken, once.
func (p *peer) tellBroken(by raft.ServerID, cause error) {
	p.mu.Lock()
	told := p.mu.line.told
	p.mu.line.told = true
	p.mu.Unlock()
	if !told {
		p.t.c.Logger.Warn("line to member broken", "member", NodeID(p.id), "relay", NodeID(by), "cause", cause, "cure", "check the network between the two")
	}
}

func (p *peer) relayed(purpose purpose) (*Stream, error) {
	hello, err := p.t.hello(purpose, p.id)
	if err != nil {
		return nil, err
	}
	others := p.t.others(p.id)
	if len(others) == 0 {
		return nil, errors.New("there is no other member")
	}
	conn, err := race(p.ctx, others, func(ctx context.Context, by string) (net.Conn, error) {
		return p.t.relay(ctx, raft.ServerID(by), p.id)
	})
	if err != nil {
		return nil, err
	}
	s, err := p.t.greet(p.ctx, conn, hello)
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	s.by = conn.(*relayed).by
	return s, nil
}

// others gives the members that may reach the one that this node does not.
func (t *Transport) others(but raft.ServerID) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []string
	for id := range t.mu.listed {
		if id != but && id != t.Server() && !witness.Is(id) {
			list = append(list, string(id))
		}
	}
	slices.Sort(list)
	return list[:min(len(list), dialAddrs)]
}

// relayed is a connection to one member through another.
type relayed struct {
	net.Conn
	by      raft.ServerID
	through *Stream // to that one; nobody reads or writes it as a stream
}

func (r *relayed) Close() error {
	r.through.Fail(net.ErrClosed)
	return nil
}

// relay has a member connect this node with a third one.
func (t *Transport) relay(ctx context.Context, by, to raft.ServerID) (net.Conn, error) {
	err := fmt.Errorf("no address of %s is known", by)
	for _, addr := range t.peer(by, "").addrs() {
		var s *Stream
		if s, err = t.open(ctx, addr, wire.Relay, to); err == nil {
			return &relayed{s.conn, s.peer.Server, s}, nil
		}
	}
	return nil, err
}

// straighten replaces a relayed stream when the line is back. The new one is open before the old one ends, so that nobody takes the
// other side for gone; calls that were on their way have no answer and are made again.
func (l *link) straighten(s *Stream) {
	l.p.mu.Lock()
	pause := time.Until(l.p.mu.line.notBefore)
	l.p.mu.Unlock()
	if pause > 0 {
		l.p.tellBroken(s.by, errNarrow)
	}
	for ; ; pause = straightenIn {
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-s.ctx.Done():
			timer.Stop()
			return
		}
		fresh, err := l.p.straight(l.purpose)
		if err == nil {
			fresh = l.p.takeOn(fresh)
			l.mu.Lock()
			l.mu.fresh = fresh
			l.mu.Unlock()
			s.Fail(errStraight)
			return
		}
		if s.ctx.Err() == nil {
			l.p.tellBroken(s.by, err)
		}
	}
}

// prepared gives the stream that was opened to take the place of the last one, nil if none was.
func (l *link) prepared() *Stream {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.mu.fresh
	l.mu.fresh = nil
	return s
}

// find gives an address at which the peer answers.
func (p *peer) find(ctx context.Context) (string, error) {
	err := fmt.Errorf("no address of %s is known", p.id)
	for _, addr := range p.addrs() {
		var s *Stream
		if s, err = p.t.open(ctx, addr, wire.Found, p.id); err == nil {
			s.Fail(net.ErrClosed)
			return addr, nil
		}
	}
	return "", err
}

// onward connects this node with a member to which another has no line. It dials as anybody would and asks for no relay itself, so
// there is never more than one on a way.
func (t *Transport) onward(ctx context.Context, to raft.ServerID) (net.Conn, error) {
	t.mu.Lock()
	_, listed := t.mu.listed[to]
	t.mu.Unlock()
	if !listed || to == t.Server() {
		return nil, errNotMember
	}
	ctx, cancel := context.WithTimeout(ctx, helloTimeout) // so long its dialler waits
	defer cancel()
	addr, err := t.peer(to, "").find(ctx)
	if err != nil {
		return nil, err
	}
	return t.connect(ctx, addr)
}

// pass is the relay's part: it carries what the dialler and the member that it named say to each other, until one of them ends it.
func (s *Stream) pass() error {
	defer s.t.drop(s.onward)
	s.wg.Go(func() { s.Fail(s.carry(s.onward, s.conn)) })
	return s.carry(s.conn, s.onward)
}

// carry ends when one side does, or is silent for longer than any stream may be.
func (s *Stream) carry(from, to net.Conn) error {
	b := make([]byte, readBuffer)
	for {
		if err := from.SetReadDeadline(time.Now().Add(2 * snapshotSilence)); err != nil {
			return err
		}
		n, err := from.Read(b)
		s.t.c.Gate.Wait()
		if n > 0 {
			if err := to.SetWriteDeadline(time.Now().Add(2 * snapshotSilence)); err != nil {
				return err
			}
			if _, err := to.Write(b[:n]); err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
	}
}

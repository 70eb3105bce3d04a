package client

import (
	"context"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// Machines are replaced, and the list of addresses that a program was given stays. So whoever answers at one of them is asked for the
// cell's members, and those that no address leads to get a link as well, beside the ones that were configured. What the members say is
// believed of the Client's own cell only; see argument in whichcell.go for what the addresses are counted for.

// linksMost bounds the addresses of a Client, configured and named.
const linksMost = 32

// learnEvery is after how many attempts in vain to connect to an address the members are asked again.
const learnEvery = 64

// learnPause is how long members are left alone after that.
const learnPause = time.Second

// learns reports whether members are to be asked after the last attempt in vain to connect: soon at first. Called with Cell.mu
// held.
func (l *memberLink) learns() bool {
	return !l.past && (l.fails == 8 || l.fails == 24 || l.fails > 0 && l.fails%learnEvery == 0)
}

// inquire has learn run beside its caller, once at a time. It reports whether that has begun.
func (r *Cell) inquire(c *memberConn) bool {
	if !r.learning.CompareAndSwap(false, true) {
		return false
	}
	begun := r.TryGo(func() {
		defer func() {
			r.learning.Store(false)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.change() // for Meet, which waits for what came of it
		}()
		r.learn(c)
		sleep(r.ctx, learnPause, nil)
	})
	if !begun {
		r.learning.Store(false)
	}
	return begun
}

// learn has a member name the others, and connects to those that no address leads to.
func (r *Cell) learn(c *memberConn) {
	list := wire.KindManage.AppendMemberCall(nil, &wire.MemberCall{Op: wire.MemberList})
	a, err := ask(r.ctx, c, wire.KindManage, list, wire.CallTime, wire.KindManage.ParseMemberAnswer)
	if err != nil || len(a.Servers) == 0 {
		return
	}
	r.mu.Lock()
	if r.mu.cell.epoch == 0 && r.split() != nil || r.mu.cell.epoch != 0 && !r.ours(c) {
		r.mu.Unlock()
		return
	}
	links := slices.Clone(r.mu.links)
	reached := make(map[string]bool) // servers
	for _, l := range links {
		if l.open() {
			reached[string(l.conn.stream.Other().Server)] = true
		}
	}
	at := make(map[string]bool)
	var came, gone []*memberLink
	for _, s := range a.Servers {
		at[s.Addr] = true
		known := slices.ContainsFunc(links, func(l *memberLink) bool { return l.addr == s.Addr })
		if known || reached[s.Server] || len(links)+len(came) >= linksMost || rule.CheckAddr(s.Addr) != nil || r.opts.Allows != nil && !r.opts.Allows(s.Addr) {
			continue
		}
		came = append(came, r.newLink(s.Addr, true))
	}
	r.mu.links = nil // readers have the old list, which is never changed in place
	for _, l := range links {
		if l.named && !at[l.addr] {
			gone = append(gone, l)
			continue
		}
		if l.of = (cellIdentity{}); at[l.addr] && !l.open() {
			l.of = c.cell
		}
		l.past = !l.named && !at[l.addr] && !l.open() && l.fails > 0
		r.mu.links = append(r.mu.links, l)
	}
	r.mu.links = append(r.mu.links, came...)
	r.change()
	r.mu.Unlock()
	for _, l := range gone {
		l.cancel()
	}
	for _, l := range came {
		r.opts.Logger.Info("the cell has a member at an address that this client was not given", "addr", l.addr, "told by", c.addr)
		r.transport.TryGo(l.run)
	}
}

// newLink makes the link to an address. Its run is not started yet.
func (r *Cell) newLink(addr string, named bool) *memberLink {
	l := &memberLink{cell: r, addr: addr, named: named, doubted: make(chan struct{}, 1)}
	l.ctx, l.cancel = context.WithCancel(r.ctx)
	return l
}

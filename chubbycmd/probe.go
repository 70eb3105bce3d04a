package chubbycmd

import (
	"context"
	"errors"
	"time"

	"github.com/chubbygo/chubby"
)

// Limits of probing, so that "chubby status" finishes within three seconds even if members are
// unreachable.
const (
	probeTimeout          = 2500 * time.Millisecond
	probeStragglerTimeout = 1500 * time.Millisecond // the wait for other members after the first response
	maxProbedAddrs        = 64                      // each response can name more addresses to probe
)

// probeCell asks each configured address for its status, and then each member that the responses
// name. So one address is enough, and no quorum is needed. It fails only if the settings are
// invalid or ctx ends.
func (c *invocation) probeCell(ctx context.Context) ([]chubby.Probed, error) {
	t, err := c.resolveTarget()
	if err != nil {
		return nil, err
	}
	o, err := c.dialOptions(t)
	if err != nil {
		return nil, err
	}
	list, err := probeAll(ctx, t.addrs, func(ctx context.Context, addr string) (chubby.Probed, error) {
		o := o
		o.Addrs = []string{addr}
		list, err := chubby.Probe(ctx, o)
		if err != nil {
			return chubby.Probed{}, err
		}
		if p := &list[0]; t.cell == "" && errors.Is(p.Err, chubby.ErrWrongCell) && p.Status.Cell != "" {
			p.Err = nil // no setting names a cell, so any cell is accepted
		}
		return list[0], nil
	})
	if err != nil {
		return nil, &unreachableError{err, t}
	}
	return list, nil
}

// probeAll calls probe concurrently for addrs, and for the addresses of all members that the
// responses name. It returns one result for each address.
func probeAll(
	caller context.Context, addrs []string, probe func(context.Context, string) (chubby.Probed, error),
) ([]chubby.Probed, error) {
	ctx, cancel := context.WithTimeout(caller, probeTimeout)
	defer cancel()
	type answer struct {
		at  int
		p   chubby.Probed
		err error
	}
	answers := make(chan answer)
	place := make(map[string]int)
	var list []chubby.Probed
	var refused error // set if the settings do not allow one of the configured addresses
	waiting := 0
	ask := func(addr string) {
		if _, ok := place[addr]; ok || len(list) == maxProbedAddrs || addr == "" {
			return
		}
		at := len(list)
		place[addr] = at
		list = append(list, chubby.Probed{Addr: addr, Err: context.DeadlineExceeded})
		waiting++
		go func() {
			p, err := probe(ctx, addr)
			answers <- answer{at, p, err}
		}()
	}
	for _, addr := range addrs {
		ask(addr)
	}
	named := len(list)
	answered := false
	for ; waiting > 0; waiting-- {
		a := <-answers // every probe returns at the latest when ctx ends
		switch {
		case a.err != nil && a.at < named:
			refused = a.err
		case a.err != nil:
			list[a.at].Err = a.err // the settings do not allow an address that a member named
		case errors.Is(a.p.Err, context.Canceled): // the straggler timeout ended it; it counts as unreachable
		default:
			list[a.at] = a.p
		}
		if a.err != nil || a.p.Err != nil {
			continue
		}
		if !answered {
			answered = true
			more := time.AfterFunc(probeStragglerTimeout, cancel)
			defer more.Stop()
		}
		for _, m := range a.p.Status.Members {
			ask(m.Addr)
		}
	}
	if refused != nil {
		return nil, refused
	}
	return list, context.Cause(caller)
}

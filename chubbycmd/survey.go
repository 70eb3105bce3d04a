package chubbycmd

import (
	"context"
	"errors"
	"time"

	"github.com/chubbygo/chubby"
)

// The page comes within three seconds, whoever is silent.
const (
	surveyMost  = 2500 * time.Millisecond
	surveyMore  = 1500 * time.Millisecond // after the first answer
	surveyAddrs = 64                      // asked in all: members are named by whoever answers
)

// survey asks each address that the settings name, and each that the members name which answer. So any address will do, and
// nothing needs a majority. The error is that of settings which make no sense.
func (c *call) survey(ctx context.Context) ([]chubby.Probed, error) {
	t, err := c.target()
	if err != nil {
		return nil, err
	}
	o, err := c.dialOptions(t)
	if err != nil {
		return nil, err
	}
	list, err := survey(ctx, t.addrs, func(ctx context.Context, addr string) (chubby.Probed, error) {
		o := o
		o.Addrs = []string{addr}
		list, err := chubby.Probe(ctx, o)
		if err != nil {
			return chubby.Probed{}, err
		}
		if p := &list[0]; t.cell == "" && errors.Is(p.Err, chubby.ErrWrongCell) && p.Status.Cell != "" {
			p.Err = nil // nobody has said which cell it should be
		}
		return list[0], nil
	})
	if err != nil {
		return nil, &unreachedError{err, t}
	}
	return list, nil
}

func survey(caller context.Context, addrs []string, probe func(context.Context, string) (chubby.Probed, error)) ([]chubby.Probed, error) {
	ctx, cancel := context.WithTimeout(caller, surveyMost)
	defer cancel()
	type answer struct {
		at  int
		p   chubby.Probed
		err error
	}
	answers := make(chan answer)
	place := make(map[string]int)
	var list []chubby.Probed
	var refused error // the settings are
	waiting := 0
	ask := func(addr string) {
		if _, ok := place[addr]; ok || len(list) == surveyAddrs || addr == "" {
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
		a := <-answers // each comes when ctx ends, at the latest
		switch {
		case a.err != nil && a.at < named:
			refused = a.err
		case a.err != nil:
			list[a.at].Err = a.err // a member's address, which the settings do not allow
		case errors.Is(a.p.Err, context.Canceled): // by us: it was silent
		default:
			list[a.at] = a.p
		}
		if a.err != nil || a.p.Err != nil {
			continue
		}
		if !answered {
			answered = true
			more := time.AfterFunc(surveyMore, cancel)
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

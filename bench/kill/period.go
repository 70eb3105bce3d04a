package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

// All nodes want one lock all the time, each keeps it for a moment, and says when it had it. Two of them at once would be two cell
// leaders, or a lock that lies.

// period is a time in which a node held the lock, by the clock that the processes of a machine share. The lock may have been its own for
// longer, but not for less.
type period struct {
	Sequencer string
	From, To  int64 // nanoseconds
}

const (
	periodPath = "/period"
	periodMost = 300 * time.Millisecond
	periodLook = 5 * time.Millisecond // between two looks at whether the lock is still held
)

// hold waits for the lock, keeps it for a while, or until it is lost, and gives it back.
func hold(ctx context.Context, node *chubby.Node, lease time.Duration) (*period, error) {
	s, err := node.NewSession(ctx, chubby.SessionOptions{Lease: lease, Grace: -1})
	if err != nil {
		return nil, err
	}
	defer s.Close(ctx) // If that has no answer, the lease frees the lock.
	l, err := s.Lock(ctx, periodPath)
	if err != nil {
		return nil, err
	}
	t := &period{Sequencer: l.Sequencer().String(), From: time.Now().UnixNano()}
	t.To = t.From
	for end := time.Now().Add(rand.N(periodMost)); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(periodLook) {
		at := time.Now().UnixNano() // before the look, so that it was held then
		if l.Context().Err() != nil {
			break
		}
		t.To = at
	}
	return t, nil
}

// judgePeriods returns an error for any two that overlap, and for sequencers that do not grow.
func judgePeriods(list []period) error {
	if len(list) == 0 {
		return errors.New("nobody ever held the lock")
	}
	slices.SortFunc(list, func(a, b period) int { return cmp.Compare(a.From, b.From) })
	var errs []error
	var guard fence.Guard
	var last period // of those before, the one that ended last
	for _, t := range list {
		s, err := fence.Parse(t.Sequencer)
		if err == nil {
			err = guard.Check(s)
		}
		if err == nil && (t.From <= last.To || t.Sequencer == last.Sequencer) {
			err = fmt.Errorf("the lock had two holders at once, for %v: %s and %s", time.Duration(last.To-t.From), last.Sequencer, t.Sequencer)
		}
		errs = append(errs, err)
		if t.To > last.To {
			last = t
		}
	}
	return errors.Join(errs...)
}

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

// All nodes compete for one lock all the time. Each node keeps the lock for a moment, and reports
// when it held it. Two holders at once would mean two Raft leaders, or a broken lock.

// period is a time in which a node held the lock, by the machine's clock. The node may have held
// the lock for longer, but not for a shorter time.
type period struct {
	Sequencer string
	From, To  int64 // nanoseconds
}

const (
	periodPath        = "/period"
	maxHoldTime       = 300 * time.Millisecond
	holdCheckInterval = 5 * time.Millisecond // how often a node checks that it still holds the lock
)

// holdLock waits for the lock, keeps it for a random time or until it is lost, and releases it.
func holdLock(ctx context.Context, node *chubby.Node, lease time.Duration) (*period, error) {
	s, err := node.NewSession(ctx, chubby.SessionOptions{Lease: lease, Grace: -1})
	if err != nil {
		return nil, err
	}
	defer s.Close(ctx) // If Close gets no response, the lease frees the lock.
	l, err := s.Lock(ctx, periodPath)
	if err != nil {
		return nil, err
	}
	t := &period{Sequencer: l.Sequencer().String(), From: time.Now().UnixNano()}
	t.To = t.From
	end := time.Now().Add(rand.N(maxHoldTime))
	for ; time.Now().Before(end) && ctx.Err() == nil; time.Sleep(holdCheckInterval) {
		// The clock is read before the check, so the lock was certainly held at this time.
		at := time.Now().UnixNano()
		if l.Context().Err() != nil {
			break
		}
		t.To = at
	}
	return t, nil
}

// checkPeriods returns an error if two periods overlap, or if their fencing tokens do not grow.
func checkPeriods(list []period) error {
	if len(list) == 0 {
		return errors.New("nobody ever held the lock")
	}
	slices.SortFunc(list, func(a, b period) int { return cmp.Compare(a.From, b.From) })
	var errs []error
	var guard fence.Guard
	var last period // the earlier period that ended last
	for _, t := range list {
		s, err := fence.Parse(t.Sequencer)
		if err == nil {
			err = guard.Check(s)
		}
		if err == nil && (t.From <= last.To || t.Sequencer == last.Sequencer) {
			err = fmt.Errorf("the lock had two holders at once, for %v: %s and %s",
				time.Duration(last.To-t.From), last.Sequencer, t.Sequencer)
		}
		errs = append(errs, err)
		if t.To > last.To {
			last = t
		}
	}
	return errors.Join(errs...)
}

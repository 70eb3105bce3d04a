package witness

import (
	"context"
	"errors"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// timeoutRegister is a register whose calls return when their ctx ends, even if the user's code does not. Otherwise the leader's term,
// raft and Close would hang with the register.
//
// A call that goes on is left alone: nobody waits for it, and what it brings counts as a write without an answer. There are no more than
// callsMost.
type timeoutRegister struct {
	register.Register
	places chan struct{} // holds an element for each call that runs
}

const (
	callsMost = 8                      // as many as register.Prove makes at a time
	callGrace = 100 * time.Millisecond // for a call to notice that its ctx has ended
)

var errHangs = errors.New("the register does not return when its context ends; correct its Load and Swap")

func withTimeout(r register.Register) timeoutRegister {
	return timeoutRegister{r, make(chan struct{}, callsMost)}
}

func (p timeoutRegister) Load(ctx context.Context) ([]byte, string, error) {
	type loaded struct {
		value   []byte
		version string
		err     error
	}
	l, err := call(ctx, p, func() (l loaded) {
		l.value, l.version, l.err = p.Register.Load(ctx)
		return l
	})
	if err == nil {
		err = l.err
	}
	return l.value, l.version, err
}

func (p timeoutRegister) Swap(ctx context.Context, version string, value []byte) error {
	failed, err := call(ctx, p, func() error { return p.Register.Swap(ctx, version, value) })
	if err == nil {
		err = failed
	}
	return err
}

// call gives what f returns, or an error soon after ctx has ended.
func call[T any](ctx context.Context, p timeoutRegister, f func() T) (got T, err error) {
	select {
	case p.places <- struct{}{}:
	case <-ctx.Done():
		return got, errHangs
	}
	done := make(chan T, 1)
	go func() {
		defer func() { <-p.places }()
		done <- f()
	}()
	select {
	case got = <-done:
		return got, nil
	case <-ctx.Done():
	}
	grace := time.NewTimer(callGrace)
	defer grace.Stop()
	select {
	case got = <-done:
		return got, nil
	case <-grace.C:
		return got, errHangs
	}
}

package sqlfence

import "context"

// txContext is the context of a call's transaction. It ends only when it is cancelled, and then has
// the error of the call's context, if any. database/sql and the drivers pass that error on, so with
// context.WithCancel a timeout would reach work and the caller as context.Canceled.
type txContext struct {
	context.Context                 // has the call's values
	ended           context.Context // its cause is the error
}

func newTxContext(call context.Context) (context.Context, context.CancelFunc) {
	ended, cancel := context.WithCancelCause(context.Background())
	return &txContext{Context: context.WithoutCancel(call), ended: ended}, func() { cancel(call.Err()) }
}

func (c *txContext) Done() <-chan struct{} { return c.ended.Done() }
func (c *txContext) Err() error            { return context.Cause(c.ended) }

// AfterFunc spares package context a goroutine for each context that is derived from c.
func (c *txContext) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.ended, f) }

package session

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
)

// Resignation records which goroutine has given up a leadership with Unlock.
//
// Package chubbyhttp must tell the handler that resigned from the handlers that the resignation
// interrupted. Both just return. Both may have the leadership from a variable and never use their
// request's context, so the goroutine is the only difference. No guarantee of a lock depends on this.
type Resignation struct {
	goroutine atomic.Uint64 // 0 until the Unlock that ended the leadership returns
}

type resignationKey struct{}

// ResignationOf returns the record for the context of a leadership, and nil for other contexts.
func ResignationOf(ctx context.Context) *Resignation {
	r, _ := ctx.Value(resignationKey{}).(*Resignation)
	return r
}

func (r *Resignation) record() { r.goroutine.Store(goroutineID()) }

// IsComplete reports whether an Unlock has ended the leadership, and has returned.
func (r *Resignation) IsComplete() bool { return r.goroutine.Load() != 0 }

// IsByCaller reports whether the calling goroutine has resigned. After a resignation it reads the
// stack, which takes microseconds.
func (r *Resignation) IsByCaller() bool { return r.IsComplete() && r.goroutine.Load() == goroutineID() }

// goroutineID returns the number in the first line of the caller's stack trace. It returns 0 if Go
// has changed that line, so that every handler counts as interrupted.
func goroutineID() (id uint64) {
	var trace [64]byte
	_, _ = fmt.Sscanf(string(trace[:runtime.Stack(trace[:], false)]), "goroutine %d", &id)
	return id
}

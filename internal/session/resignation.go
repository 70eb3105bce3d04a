package session

import (
	"bytes"
	"context"
	"runtime"
	"strconv"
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
// has changed that line. Every handler then counts as interrupted, and a function that closes its own
// session waits for workGrace.
func goroutineID() uint64 {
	var trace [32]byte
	line := trace[:runtime.Stack(trace[:], false)]
	number, _, _ := bytes.Cut(bytes.TrimPrefix(line, []byte("goroutine ")), []byte(" "))
	id, _ := strconv.ParseUint(string(number), 10, 64)
	return id
}

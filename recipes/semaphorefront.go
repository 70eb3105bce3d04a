package recipes

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/chubbygo/chubby/internal/base/life"
)

// queueFront chooses which waiting calls of one Semaphore look for a spare permit. With n permits, none
// can be spare for a call behind n others, so only the first n calls need a watch and reads.
//
// The order must be that of the cell's queue, although calls learn of their places in any order.
// Otherwise a permit could be spare only for a call that does not look, and would stay idle.
type queueFront struct {
	size int

	mu struct {
		sync.Mutex
		calls []*queuedCall // sorted by ticket; a call is removed when its run returns
	}
}

// queuedCall is a call of Acquire that has a place in the cell's queue.
type queuedCall struct {
	ticket   uint64
	promoted chan struct{} // cap 1: the call has moved into the front
	displace func()        // cancels the call's last look, if any; guarded by queueFront.mu
}

// run calls look when the call with this ticket is in the front, and returns its result, or nil if ctx
// ends first. If an earlier call displaces this one, run cancels look and calls it again later.
func (f *queueFront) run(ctx context.Context, ticket uint64, look func(context.Context) *Permit) *Permit {
	c := f.addCall(ticket)
	defer f.removeCall(c)
	for ctx.Err() == nil {
		inFront, displace := context.WithCancel(ctx)
		if f.beginLook(c, displace) {
			if p := look(inFront); p != nil || inFront.Err() == nil {
				displace()
				return p
			}
		}
		displace()
		select {
		case <-c.promoted:
		case <-ctx.Done():
		}
	}
	return nil
}

func (f *queueFront) addCall(ticket uint64) *queuedCall {
	c := &queuedCall{ticket: ticket, promoted: make(chan struct{}, 1), displace: func() {}}
	f.mu.Lock()
	defer f.mu.Unlock()
	i, _ := slices.BinarySearchFunc(f.mu.calls, ticket, func(other *queuedCall, ticket uint64) int {
		return cmp.Compare(other.ticket, ticket)
	})
	f.mu.calls = slices.Insert(f.mu.calls, i, c)
	if len(f.mu.calls) > f.size {
		f.mu.calls[f.size].displace()
	}
	return c
}

// beginLook records how to cancel the look of c, and reports whether c is in the front.
func (f *queueFront) beginLook(c *queuedCall, displace func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	c.displace = displace
	return slices.Contains(f.mu.calls[:min(f.size, len(f.mu.calls))], c)
}

func (f *queueFront) removeCall(c *queuedCall) {
	var next *queuedCall
	f.mu.Lock()
	i := slices.Index(f.mu.calls, c)
	if i < f.size && len(f.mu.calls) > f.size {
		next = f.mu.calls[f.size]
	}
	f.mu.calls = slices.Delete(f.mu.calls, i, i+1)
	f.mu.Unlock()
	if next != nil {
		life.Wake(next.promoted)
	}
}

package celltest

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Unlock on a Raft follower completes immediately, without waiting for slow writes that the same
// follower started earlier.
func TestBlockedWritesOnFollowerDoNotDelayUnlock(t *testing.T) {
	t.Parallel()
	const soon = 100 * time.Millisecond
	waiting := func(t *testing.T, f *chubby.Node) (wait func()) {
		var wg sync.WaitGroup
		// A follower has at most four batches of writes (frames) in flight to the Raft leader.
		for i := range 4 {
			wg.Go(func() { mustSet(t, f, fmt.Sprint("/hot", i), "new") })
			time.Sleep(5 * time.Millisecond) // so that each write travels in its own frame
		}
		return wg.Wait
	}
	deadCache := func(t *testing.T, cell *chubbytest.Cell, lead *chubby.Node) {
		c := caching(cell)
		for i := range 4 {
			mustSet(t, lead, fmt.Sprint("/hot", i), "old")
			cached(t, c, fmt.Sprint("/hot", i))
		}
		for i := range 3 {
			cell.CutClients(i)
		}
	}
	var slow slowSnapshot
	fullLog := func(t *testing.T, _ *chubbytest.Cell, lead *chubby.Node) { slow.fill(t, lead) }
	for name, hinder := range map[string]func(t *testing.T, cell *chubbytest.Cell, lead *chubby.Node){
		"Unlock beside writes that wait for a cache": deadCache,
		"Unlock beside writes that wait for the log": fullLog,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				lead := cell.Leader()
				f := cell.Node(others(3, cell.Index(lead))[0])
				l, err := f.Lock(t.Context(), "/l")
				if err != nil {
					t.Fatal(err)
				}
				next := make(chan time.Time, 1)
				go func() {
					if _, err := lead.Lock(t.Context(), "/l"); err != nil {
						t.Error(err)
					}
					next <- time.Now()
				}()
				time.Sleep(time.Second) // let the Raft leader's Lock call join the queue
				hinder(t, cell, lead)
				wait := waiting(t, f)
				began := time.Now()
				if err := l.Unlock(t.Context()); err != nil {
					t.Error(err)
				}
				if took := time.Since(began); took > soon {
					t.Errorf("Unlock took %v", took)
				}
				if took := (<-next).Sub(began); took > soon {
					t.Errorf("the next holder had the lock after %v", took)
				}
				wait()
			}, slow.options)
		})
	}
	t.Run("Set beside writes that wait for a cache", func(t *testing.T) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			lead := cell.Leader()
			f := cell.Node(others(3, cell.Index(lead))[0])
			mustSet(t, f, "/other", "old")
			deadCache(t, cell, lead)
			wait := waiting(t, f)
			began := time.Now()
			mustSet(t, f, "/other", "new")
			if took := time.Since(began); took > soon {
				t.Errorf("Set took %v", took)
			}
			wait()
		})
	})
}

// Get and Unlock on a follower complete immediately while 800 writes from that follower wait at the
// Raft leader.
func TestManyBlockedWritesDoNotDelayGetOrUnlock(t *testing.T) {
	t.Parallel()
	const soon = 100 * time.Millisecond
	var slow slowSnapshot
	for name, hinder := range map[string]func(t *testing.T, cell *chubbytest.Cell, lead *chubby.Node){
		"for a cache": func(t *testing.T, cell *chubbytest.Cell, lead *chubby.Node) {
			mustSet(t, lead, "/hot", "old")
			cached(t, caching(cell), "/hot")
			for i := range 3 {
				cell.CutClients(i)
			}
		},
		"for the log": func(t *testing.T, _ *chubbytest.Cell, lead *chubby.Node) { slow.fill(t, lead) },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				lead := cell.Leader()
				f := cell.Node(others(3, cell.Index(lead))[0])
				mustSet(t, f, "/other", "x")
				l := mustLock(t, f, "/l")
				hinder(t, cell, lead)
				var wg sync.WaitGroup
				for i := range 800 {
					wg.Go(func() { mustSet(t, f, "/hot", fmt.Sprint(i)) })
					time.Sleep(time.Millisecond) // so that each write travels in its own batch
				}
				began := time.Now()
				wantGet(t, f, "/other", "x")
				if took := time.Since(began); took > soon {
					t.Errorf("Get took %v", took)
				}
				began = time.Now()
				mustUnlock(t, l)
				if took := time.Since(began); took > soon {
					t.Errorf("Unlock took %v", took)
				}
				wg.Wait()
			}, slow.options)
		})
	}
}

// slowSnapshot delays one node's snapshot by a second, so that its log stays full for that long.
type slowSnapshot struct{ id atomic.Value }

func (s *slowSnapshot) options(o *chubby.Options) {
	o.MaxLogBytes = 256 << 10
	inner := o.Hooks.Storage
	o.Hooks.Storage = func(op string) error {
		if op == "snapshot" && s.id.CompareAndSwap(o.ID, "") {
			time.Sleep(time.Second)
		}
		return inner(op)
	}
}

// fill writes until further writes have to wait for the Raft leader's snapshot.
func (s *slowSnapshot) fill(t *testing.T, lead *chubby.Node) {
	s.id.Store(lead.Status().ID)
	for waits := false; !waits; {
		written := make(chan struct{})
		go func() {
			defer close(written)
			if _, err := lead.Set(t.Context(), "/full", make([]byte, 4<<10)); err != nil {
				t.Error(err)
			}
		}()
		select {
		case <-written:
			time.Sleep(time.Millisecond)
		case <-time.After(20 * time.Millisecond):
			waits = true
		}
	}
}

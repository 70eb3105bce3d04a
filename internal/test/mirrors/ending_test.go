package mirrors

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The tests in this file close all replicas at random moments. The name of a subtest is its seed.

// sweep runs f with the first few seeds, or with all of them if slow tests are enabled.
func sweep(t *testing.T, few, all int, f func(t *testing.T, seed int, r *rand.Rand)) {
	if !slow.Enabled() {
		all = few
	}
	for seed := range all {
		inBubble(t, seed, func(t *testing.T) { f(t, seed, rand.New(rand.NewPCG(uint64(seed), 29))) })
	}
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func upTo(r *rand.Rand, d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }

// countUp writes growing numbers to a key, and reads them. stop returns the last number that was confirmed.
func (g group) countUp(c *chubby.Client, path string) (stop func() int) {
	ctx, cancel := context.WithCancel(g.t.Context())
	var writer sync.WaitGroup
	confirmed := 0
	writer.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			if _, err := c.Set(ctx, path, []byte(strconv.Itoa(confirmed+1))); err == nil {
				confirmed++
			}
			_, _ = c.Get(ctx, path)
		}
	})
	g.t.Cleanup(writer.Wait)
	return func() int {
		cancel()
		writer.Wait()
		return confirmed
	}
}

// wantCount fails unless the key has at least the number that countUp has confirmed.
func (g group) wantCount(path string, confirmed int, limit time.Duration) {
	g.t.Helper()
	e, err := g.Node(0).Get(g.within(limit), path)
	if got, _ := strconv.Atoi(string(e.Data)); got < confirmed || err != nil && !errors.Is(err, chubby.ErrNotFound) {
		g.t.Fatalf("%s has %d, %v, want %d", path, got, err, confirmed)
	}
}

// All replicas close without a fault: idle or busy, together or staggered, on a quick or a slow network. The head
// is closed, so the next cell begins at once, and it has every confirmed write.
func TestOrdinaryCloseClosesHead(t *testing.T) {
	sweep(t, 4, 48, func(t *testing.T, seed int, r *rand.Rand) {
		size, hasJoin, isBusy := []int{3, 2, 5, 3, 3, 1}[seed%6], r.IntN(4) == 0, r.IntN(3) > 0
		gap := pick[time.Duration](r, 0, 0, 1, 3, 10, 30, 100, 300) * time.Millisecond
		delay := pick[time.Duration](r, 0, 1, 3, 20) * time.Millisecond
		t.Logf("size=%d join=%v busy=%v gap=%v delay=%v", size, hasJoin, isBusy, gap, delay)
		start := func(store *memmirror.Store, size int) meeting {
			return startWithoutJoin(t, store, size, defaultTimeouts, func(o *chubby.Options) {
				if hasJoin {
					o.Expect = size
				}
			})
		}
		old := start(new(memmirror.Store), size).fill()
		old.Delay(delay/4, delay)
		stops := map[string]func() int{}
		for i, c := range []*chubby.Client{old.Dial(), old.Node(0).Client, old.Node(size - 1).Client} {
			path := "/count" + strconv.Itoa(i)
			if _, err := c.Lock(old.within(10*time.Second), "/lock"+strconv.Itoa(i)); err != nil {
				t.Fatal(err)
			}
			if stops[path] = func() int { return 0 }; isBusy {
				stops[path] = old.countUp(c, path)
			}
		}
		time.Sleep(100 * time.Millisecond)
		order := r.Perm(size)
		each(size, func(i int) {
			time.Sleep(time.Duration(order[i]) * gap)
			old.Stop(i)
		})
		if phase := phaseIn(old.store); phase != "closed" {
			t.Fatalf("the head is %s", phase)
		}
		next := start(old.store, 1)
		for path, stop := range stops {
			next.wantCount(path, stop(), 10*time.Second)
		}
	})
}

// Three replicas close while a lock has a waiter. Cuts, lost responses and hanging calls of the store come at any
// moment. The next cell overlaps no holder and no reader, and has every confirmed write, whether the head gets
// closed or not.
func TestCloseWithFaultsOverlapsNoCell(t *testing.T) {
	sweep(t, 2, 40, func(t *testing.T, _ int, r *rand.Rand) {
		old := startWithoutJoin(t, new(memmirror.Store), 3, defaultTimeouts).fill()
		leader := old.Index(old.Leader())
		followers := []int{(leader + 1) % 3, (leader + 2) % 3}
		old.work(pick(r, leader, leader, followers[0]), upTo(r, 80*time.Millisecond))
		if r.IntN(4) > 0 {
			old.CutClients(leader)
		}
		client, granted := old.Dial(), old.queueForLock()
		if r.IntN(2) == 0 {
			old.Delay(200*time.Microsecond, 3*time.Millisecond)
		}
		stopCounting := old.countUp(client, "/count")
		time.Sleep(50 * time.Millisecond)

		var closing sync.WaitGroup
		defer closing.Wait()
		if r.IntN(4) > 0 {
			closing.Go(old.stopAllLeaderFirst())
		} else {
			closing.Go(func() { all(old.Stop) })
		}
		time.Sleep(upTo(r, pick[time.Duration](r, 5, 40, 150, 300)*time.Millisecond))
		if r.IntN(4) == 0 {
			old.links[leader].OnSwap(func(_ string, _ int, write func() error) error {
				old.links[leader].OnSwap(nil)
				return errors.Join(write(), errors.New("connection reset"))
			})
		}
		losesResponses, losesRequests := r.IntN(3) > 0, r.IntN(3) == 0
		for _, i := range followers[:pick(r, 2, 2, 1)] {
			if losesResponses {
				old.Cut(i, leader)
			}
			if losesRequests {
				old.Cut(leader, i)
			}
		}
		if r.IntN(4) == 0 {
			time.AfterFunc(upTo(r, time.Second), old.Heal)
		}

		next := startWithoutJoin(t, old.store, 1)
		if _, err := next.Node(0).Set(next.within(5*time.Minute), "/k", []byte("2")); err != nil {
			t.Fatal(err)
		}
		if e, err := client.Get(old.within(time.Second), "/k"); err == nil && string(e.Data) != "2" {
			t.Errorf("a read that began after the write of 2 returns %s", e.Data)
		}
		next.wantLockAfterWaiter(granted)
		next.wantCount("/count", stopCounting(), time.Second)
	})
}

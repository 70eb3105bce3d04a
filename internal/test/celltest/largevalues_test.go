package celltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// setBurst starts so many writes at once, and returns a function that waits for them.
func setBurst(t *testing.T, n *chubby.Node, writes, size int) (wait func() error) {
	errs := make([]error, writes)
	var writers sync.WaitGroup
	for i := range writes {
		writers.Go(func() { _, errs[i] = n.Set(t.Context(), fmt.Sprint("/burst/", i), make([]byte, size)) })
	}
	return func() error { writers.Wait(); return errors.Join(errs...) }
}

// countingWriters are callers that each write rising numbers to a key of their own.
type countingWriters struct {
	size    int
	written []int
	stopped atomic.Bool
	group   sync.WaitGroup
}

func startCountingWriters(t *testing.T, n *chubby.Node, callers, size int) *countingWriters {
	w := &countingWriters{size: size, written: make([]int, callers)}
	for i := range callers {
		w.group.Go(func() {
			for ; !w.stopped.Load(); w.written[i]++ {
				if _, err := n.Set(t.Context(), w.key(i), w.value(w.written[i]+1)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	return w
}

func (w *countingWriters) key(i int) string   { return fmt.Sprint("/load/", w.size, "/", i) }
func (w *countingWriters) value(n int) []byte { return fmt.Appendf(nil, "%-*d", w.size, n) }
func (w *countingWriters) stop()              { w.stopped.Store(true); w.group.Wait() }

// check stops the callers, and compares each key with the last value that was written to it.
func (w *countingWriters) check(t *testing.T, n *chubby.Node) {
	t.Helper()
	w.stop()
	for i, last := range w.written {
		if e, err := n.Get(t.Context(), w.key(i)); err != nil || string(e.Data) != string(w.value(last)) {
			t.Errorf("%s lacks its write number %d (error %v)", w.key(i), last, err)
		}
	}
}

// Between regions, a burst of large values does not take one round trip for each value.
func TestLargeValuesShareRoundTrips(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const roundTrip = 60 * time.Millisecond
		leader := leadFrom(t, cell, 0)
		slowDown(cell, roundTrip, 0)
		wantDoneWithin(t, "32 writes of 64 KiB", 10*roundTrip, setBurst(t, leader, 32, 64<<10))
	}, withoutLog, calm)
}

// Large values reach the log in the order in which they were queued, although two entries are in flight.
func TestLargeValuesKeepTheirOrder(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := leadFrom(t, cell, 0)
		slowDown(cell, 2*time.Millisecond, 0)
		value := make([]byte, 64<<10)
		revisions := make([]uint64, 200)
		var writers sync.WaitGroup
		for i := range revisions {
			writers.Go(func() {
				e, err := leader.Set(t.Context(), "/key", value)
				if err != nil {
					t.Error(err)
				}
				revisions[i] = e.Revision
			})
			synctest.Wait()
		}
		writers.Wait()
		if !slices.IsSorted(revisions) {
			t.Errorf("the revisions are %v, want them to rise", revisions)
		}
	}, withoutLog)
}

// A Set that was given up behind large values does not overwrite what its caller, or the next holder, does afterwards.
func TestAbandonedWriteDoesNotLandLate(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	read := func(t *testing.T, n *chubby.Node) string {
		e, err := n.Get(t.Context(), "/data")
		if err != nil {
			t.Fatal(err)
		}
		return string(e.Data)
	}
	// Each case acts after the Set was given up, and returns the value that the key must keep.
	for name, act := range map[string]func(*testing.T, *chubbytest.Cell, *chubby.Client, *chubby.Lock) string{
		"newer Set": func(t *testing.T, _ *chubbytest.Cell, c *chubby.Client, _ *chubby.Lock) string {
			if _, err := c.Set(t.Context(), "/data", []byte("newer")); err != nil {
				t.Fatal(err)
			}
			return "newer"
		},
		"Campaign": func(t *testing.T, _ *chubbytest.Cell, c *chubby.Client, _ *chubby.Lock) string {
			if _, err := c.Campaign(t.Context(), "/data", []byte("leader")); err != nil {
				t.Fatal(err)
			}
			return "leader"
		},
		"next holder": func(t *testing.T, cell *chubbytest.Cell, _ *chubby.Client, held *chubby.Lock) string {
			mustUnlock(t, held)
			mustLock(t, cell.Node(2), "/mutex")
			return read(t, cell.Node(2))
		},
	} {
		for _, place := range []string{"Raft leader", "follower", "remote client"} {
			t.Run(name+"/"+place, func(t *testing.T) {
				inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
					leader := leadFrom(t, cell, 0)
					c := map[string]*chubby.Client{"Raft leader": leader.Client, "follower": cell.Node(1).Client, "remote client": cell.Dial()}[place]
					mustSet(t, leader, "/data", "old")
					held := mustLock(t, c, "/mutex")
					slowDown(cell, time.Millisecond, 5*time.Millisecond)
					wait := setBurst(t, leader, 90, 64<<10)
					time.Sleep(5 * time.Millisecond)
					// An older call that still waits keeps the session from acknowledging the abandoned one.
					neighbor := make(chan error)
					go func() {
						_, err := c.Set(t.Context(), "/neighbor", nil)
						neighbor <- err
					}()
					time.Sleep(5 * time.Millisecond)
					if _, err := c.Set(within(t, 20*time.Millisecond), "/data", fmt.Appendf(nil, "%-8192s", "late")); err == nil {
						t.Error("the Set was not given up")
					}
					want := act(t, cell, c, held)
					if err := errors.Join(wait(), <-neighbor); err != nil {
						t.Error(err)
					}
					time.Sleep(time.Second)
					if got := read(t, leader); got != want {
						t.Errorf("the key has %.10q, want %.10q", got, want)
					}
				}, withoutLog)
			})
		}
	}
}

// Large values on a thin link delay an Unlock only by the few that are in flight, and cost no lock or election.
func TestThinLinkKeepsLeaderAndLocks(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		host      string
		kbit, kib int
	}{{"n0", 10000, 64}, {"n0", 20000, 64}, {"n0", 45000, 4}, {"n0", 45000, 64}, {"n2", 10000, 64}} {
		t.Run(fmt.Sprintf("%s has %d kbit, %d KiB", c.host, c.kbit, c.kib), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				links := newHostLinks(t)
				cell := chubbytest.NewCell(t, 3, withoutLog, links.options)
				leader := leadFrom(t, cell, 0)
				slowDown(cell, 2*time.Millisecond, 0)
				var kept, passing []*chubby.Lock
				for i := range 3 {
					kept = append(kept, mustLock(t, cell.Node(i), fmt.Sprint("/kept/", i)))
				}
				for i := range 8 {
					passing = append(passing, mustLock(t, cell.Node(1), fmt.Sprint("/passing/", i)))
				}
				term := leader.Status().Term
				links.setSpeed(c.host, c.kbit)
				defer links.setSpeed(c.host, 0)

				// Two small entries are in flight while the burst is queued. Otherwise its first two values
				// might leave together, as any few commands may, and that alone can delay heartbeats too long.
				for range 2 {
					defer setBurst(t, leader, 1, 0)()
					synctest.Wait()
				}
				load, stop := context.WithCancel(t.Context())
				var writers sync.WaitGroup
				defer writers.Wait()
				defer stop()
				for i := range 2048 / c.kib { // a burst of 2 MiB each second
					writers.Go(func() {
						for value := make([]byte, c.kib<<10); load.Err() == nil; {
							next := time.Now().Add(time.Second)
							_, _ = leader.Set(load, fmt.Sprint("/value/", i), value) // The end of the load cancels it.
							time.Sleep(time.Until(next))
						}
					})
				}
				limit := 50 * time.Millisecond
				if c.host == "n0" { // Add the time in which the link carries 800 KiB to both followers.
					limit += 2 * 8 * (800 << 10) * time.Millisecond / time.Duration(c.kbit)
				}
				time.Sleep(50 * time.Millisecond)
				for _, l := range passing {
					wantDoneWithin(t, "Unlock", limit, func() error { return l.Unlock(t.Context()) })
					time.Sleep(1037 * time.Millisecond)
				}
				for i, l := range kept {
					if l.Context().Err() != nil {
						t.Errorf("n%d lost its lock: %v", i, context.Cause(l.Context()))
					}
				}
				if got := leader.Status().Term; got != term {
					t.Errorf("the Raft term is %d, want %d", got, term)
				}
			})
		})
	}
}

// On very slow disks that are busy with large values, an Unlock takes a few flushes, and costs no lock or election.
func TestLargeValuesOnSlowDisksKeepLeaderAndLocks(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const flush = 300 * time.Millisecond
		leader := leadFrom(t, cell, 0)
		kept, passing := mustLock(t, cell.Node(2), "/kept"), mustLock(t, cell.Node(1), "/passing")
		term := leader.Status().Term
		slowDown(cell, 2*time.Millisecond, flush)
		defer startCountingWriters(t, leader, 24, 64<<10).stop()
		time.Sleep(20*time.Second + flush/3)
		wantDoneWithin(t, "Unlock", 3*flush, func() error { return passing.Unlock(t.Context()) })
		if err, got := kept.Context().Err(), leader.Status().Term; err != nil || got != term {
			t.Errorf("the lock's error is %v and the Raft term %d, want no error and %d", err, got, term)
		}
	}, withoutLog)
}

// The Raft leader hands over in a few round trips while large values keep coming, and no write fails.
func TestHandoverBesideLargeValues(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, flush := range []time.Duration{time.Millisecond, 40 * time.Millisecond} {
		t.Run(fmt.Sprint("flush ", flush), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				const roundTrip = 10 * time.Millisecond
				leadFrom(t, cell, 0)
				slowDown(cell, roundTrip, flush)
				load := startCountingWriters(t, cell.Node(2), 32, 64<<10)
				defer load.stop()
				for _, to := range []string{"n1", "n0", "n1"} {
					time.Sleep(300 * time.Millisecond)
					wantDoneWithin(t, "the handover", 15*(roundTrip+flush), func() error {
						return cell.Leader().TransferLeadership(t.Context(), to)
					})
				}
				load.check(t, cell.Node(1))
			}, withoutLog)
		})
	}
}

// A Raft leader that is cut off with wide entries in flight catches up from small logs, and no write is lost.
func TestDeposedLeaderWithLargeValuesCatchesUp(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, logBytes := range []int64{64 << 10, 1 << 20} {
		t.Run(fmt.Sprint("log of ", logBytes), func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				old := leadFrom(t, cell, 0)
				slowDown(cell, 10*time.Millisecond, time.Millisecond)
				here, there := startCountingWriters(t, old, 24, 64<<10), startCountingWriters(t, cell.Node(1), 8, 60<<10)
				defer here.stop()
				defer there.stop()
				time.Sleep(300 * time.Millisecond)
				cell.Partition([]int{0})
				time.Sleep(time.Second)
				cell.Heal()
				there.check(t, cell.Node(2))
				wantDoneWithin(t, "catching up", 3*time.Second, getKey(t, old))
				here.check(t, old)
			}, withoutLog, func(o *chubby.Options) { o.MaxLogBytes = logBytes })
		})
	}
}

// Concurrent writes of large values go at most two wide entries beyond the quota.
func TestLargeValuesBarelyExceedQuota(t *testing.T) {
	t.Parallel()
	const quota, size = 2 << 20, 32 << 10
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := leadFrom(t, cell, 0)
		slowDown(cell, 20*time.Millisecond, time.Millisecond)
		if err := setBurst(t, leader, 200, size)(); !errors.Is(err, chubby.ErrNoSpace) {
			t.Errorf("the writes failed with %v, want ErrNoSpace", err)
		}
		stored, err := leader.List(t.Context(), "/burst")
		if got, want := len(stored)*size, quota+512<<10; err != nil || got > want {
			t.Errorf("%d bytes are stored (error %v), want at most %d", got, err, want)
		}
	}, withoutLog, func(o *chubby.Options) { o.Limits.TotalBytes = quota })
}

// Neither small writes nor large campaigns starve the writes of another size.
func TestWritesOfNoSizeStarve(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	t.Run("large values beside small ones", func(t *testing.T) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			const flush = 10 * time.Millisecond
			leader := leadFrom(t, cell, 0)
			slowDown(cell, time.Millisecond, flush)
			defer startCountingWriters(t, leader, 300, 1900).stop()
			time.Sleep(5 * flush)
			for i := range 2 {
				wantDoneWithin(t, "8 large values", 20*flush, setBurst(t, cell.Node(i), 8, 100<<10))
			}
		}, withoutLog)
	})
	t.Run("values of 2,200 bytes beside those of 1,900", func(t *testing.T) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			leader := leadFrom(t, cell, 0)
			slowDown(cell, time.Millisecond, 30*time.Millisecond)
			small, medium := startCountingWriters(t, leader, 300, 1900), startCountingWriters(t, leader, 100, 2200)
			time.Sleep(2 * time.Second)
			medium.stopped.Store(true)
			small.stop()
			medium.stop()
			if got, want := slices.Min(medium.written), slices.Max(small.written)/3; got < want {
				t.Errorf("a caller wrote %d of the larger values, want at least %d", got, want)
			}
		}, withoutLog)
	})
	t.Run("small value beside large campaigns", func(t *testing.T) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			leader := leadFrom(t, cell, 0)
			slowDown(cell, 0, 30*time.Millisecond)
			defer repeatCall(t, 6, func(i int) error {
				l, err := leader.Campaign(t.Context(), fmt.Sprint("/election/", i), make([]byte, 130<<10))
				if err != nil {
					return err
				}
				return l.Resign(t.Context())
			})()
			time.Sleep(300 * time.Millisecond)
			wantDoneWithin(t, "Set", 3*time.Second, setBurst(t, leader, 1, 0))
		}, withoutLog)
	})
}

// repeatCall has so many goroutines repeat a call, until stop is called.
func repeatCall(t *testing.T, callers int, call func(i int) error) (stop func()) {
	var stopped atomic.Bool
	var group sync.WaitGroup
	for i := range callers {
		group.Go(func() {
			for !stopped.Load() {
				if err := call(i); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	return func() { stopped.Store(true); group.Wait() }
}

// Resign does not wait for a Set of its session that is queued behind an import, however many locks pass meanwhile.
func TestResignDoesNotWaitBehindImport(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const flush = 20 * time.Millisecond
		leader, follower := leadFrom(t, cell, 0), cell.Node(1)
		leadership, err := follower.Campaign(t.Context(), "/primary", nil)
		if err != nil {
			t.Fatal(err)
		}
		slowDown(cell, 0, flush)
		imported := setBurst(t, leader, 300, 100<<10)
		time.Sleep(50 * time.Millisecond)
		small := setBurst(t, follower, 1, 0)
		defer repeatCall(t, 64, func(i int) error {
			l, err := follower.Lock(t.Context(), fmt.Sprint("/job/", i))
			if err != nil {
				return err
			}
			return l.Unlock(t.Context())
		})()
		time.Sleep(time.Second)
		wantDoneWithin(t, "Resign", 10*flush, func() error { return leadership.Resign(t.Context()) })
		if err := errors.Join(imported(), small()); err != nil {
			t.Error(err)
		}
	}, withoutLog)
}

package elections_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/session"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// bubble runs f as a subtest in virtual time.
func bubble(t *testing.T, name string, f func(t *testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// drainer is work that needs some time to stop after its context has ended.
type drainer struct {
	drain   time.Duration
	running atomic.Bool
}

func (d *drainer) run(ctx context.Context) error {
	d.running.Store(true)
	defer d.running.Store(false)
	<-ctx.Done()
	time.Sleep(d.drain)
	return nil
}

func (d *drainer) lead(ctx context.Context, _ *chubby.Leadership) error { return d.run(ctx) }
func (d *drainer) hold(ctx context.Context, _ *chubby.Lock) error       { return d.run(ctx) }

// handOver lets next wait for the lock, calls stop, and fails if next gets the lock while d runs. It
// returns how long stop took, and how long next waited from its beginning.
func (d *drainer) handOver(t *testing.T, next *chubby.Client, lock string, stop func()) (stopping, waiting time.Duration) {
	t.Helper()
	time.Sleep(3 * time.Second)
	if !d.running.Load() {
		t.Fatal("the work has not begun")
	}
	granted := make(chan time.Time)
	go func() {
		if _, err := next.Lock(t.Context(), lock); err != nil || d.running.Load() {
			t.Errorf("the next holder got %v; the former holder still works: %t", err, d.running.Load())
		}
		granted <- time.Now()
	}()
	time.Sleep(time.Second)
	began := time.Now()
	stop()
	stopping, waiting = time.Since(began), (<-granted).Sub(began)
	time.Sleep(d.drain)
	return stopping, waiting
}

// Close keeps a lock until its function has returned, and waits 5 s for that. Then the lease keeps the lock.
func TestCloseWaitsForWork(t *testing.T) {
	type call struct {
		lock string
		run  func(context.Context, *chubby.Client, *drainer)
	}
	for name, c := range map[string]call{
		"RunLeader":   {path, func(ctx context.Context, c *chubby.Client, d *drainer) { _ = c.RunLeader(ctx, path, nil, d.lead) }},
		"WithLock":    {path, func(ctx context.Context, c *chubby.Client, d *drainer) { _ = c.WithLock(ctx, path, d.hold) }},
		"TryWithLock": {path, func(ctx context.Context, c *chubby.Client, d *drainer) { _ = c.TryWithLock(ctx, path, d.hold) }},
		"Session.TryWithLock": {path, func(ctx context.Context, c *chubby.Client, d *drainer) {
			s, _ := c.NewSession(ctx, chubby.SessionOptions{})
			_ = s.TryWithLock(ctx, path, d.hold)
		}},
		"WithPermit": {"/seats/permit/0", func(ctx context.Context, c *chubby.Client, d *drainer) {
			seats, _ := recipes.NewSemaphore(c, "/seats", 1)
			_ = seats.WithPermit(ctx, func(ctx context.Context, _ *recipes.Permit) error { return d.run(ctx) })
		}},
		"Locker": {"/jobs/a", func(ctx context.Context, c *chubby.Client, d *drainer) {
			locker, _ := recipes.NewLocker[*chubby.Lock](c, "/jobs", time.Hour)
			_, _ = locker.Run(ctx, "a", d.run)
		}},
		"Shards": {"/shards/parts/a", func(ctx context.Context, c *chubby.Client, d *drainer) {
			shards, _ := recipes.NewShards(c, "/shards", []string{"a"})
			_ = shards.Run(ctx, recipes.Instance{ID: "x"}, func(ctx context.Context, _ string, _ chubby.Sequencer) error {
				return d.run(ctx)
			})
		}},
	} {
		for _, holder := range []string{"node", "remote client"} {
			for _, drain := range []time.Duration{0, 4900 * time.Millisecond, 7 * time.Second} {
				if !slow.Enabled() && (holder != "node" || drain != 4900*time.Millisecond) {
					continue
				}
				bubble(t, fmt.Sprintf("%s on a %s drains for %v", name, holder, drain), func(t *testing.T) {
					cell, d := chubbytest.NewCell(t, 3), &drainer{drain: drain}
					client := cell.Node(0).Client
					if holder != "node" {
						client = cell.Dial()
					}
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					go c.run(ctx, client, d)
					stopping, waiting := d.handOver(t, cell.Node(1).Client, c.lock, func() {
						cancel()
						_ = client.Close()
					})
					if limit := min(drain, 5*time.Second) + time.Second; stopping > limit || drain < 5*time.Second && waiting > limit {
						t.Errorf("Close took %v, and the next holder waited for %v; want at most %v", stopping, waiting, limit)
					}
				})
			}
		}
	}
}

// Session.Close keeps a lock until its function has returned. After 5 s it returns ErrUncertain, and
// neither its own next attempt nor the next session frees the lock early.
func TestSessionCloseWaitsForWork(t *testing.T) {
	for drain, want := range map[time.Duration]error{4 * time.Second: nil, 20 * time.Second: chubby.ErrUncertain} {
		bubble(t, drain.String(), func(t *testing.T) {
			cell, d := chubbytest.NewCell(t, 1), &drainer{drain: drain}
			client := cell.Dial()
			s, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: time.Minute})
			must(t, err)
			must(t, errOf(s.Create(t.Context(), "/here", nil, chubby.CreateOptions{Ephemeral: true}))) // must not delay the next session
			go func() { _ = s.WithLock(t.Context(), path, d.hold) }()
			stopping, waiting := d.handOver(t, cell.Node(0).Client, path, func() {
				if err := s.Close(t.Context()); !errors.Is(err, want) {
					t.Errorf("Close returned %v; want %v", err, want)
				}
				must(t, errOf(client.NewSession(t.Context(), chubby.SessionOptions{})))
			})
			if stopping > 6*time.Second || waiting > drain+time.Second {
				t.Errorf("Close took %v, and the next holder waited for %v", stopping, waiting)
			}
		})
	}
}

// Close does not wait for the function that calls it.
func TestFunctionClosesWithoutWaitingForItself(t *testing.T) {
	for name, closeOwn := range map[string]func(context.Context, *chubbytest.Cell, *chubby.Client, *chubby.Session) error{
		"node": func(_ context.Context, cell *chubbytest.Cell, _ *chubby.Client, _ *chubby.Session) error {
			return cell.Node(0).Close()
		},
		"client": func(_ context.Context, _ *chubbytest.Cell, c *chubby.Client, _ *chubby.Session) error {
			return c.Close()
		},
		"session": func(_ context.Context, _ *chubbytest.Cell, _ *chubby.Client, s *chubby.Session) error {
			return s.Close(context.Background())
		},
		"session, by a goroutine with the function's context": func(ctx context.Context, _ *chubbytest.Cell, _ *chubby.Client, s *chubby.Session) error {
			closed := make(chan error)
			go func() { closed <- s.Close(ctx) }()
			return <-closed
		},
	} {
		bubble(t, name, func(t *testing.T) {
			cell := chubbytest.NewCell(t, 1)
			client := cell.Node(0).Client
			if name != "node" {
				client = cell.Dial()
			}
			s, err := client.NewSession(t.Context(), chubby.SessionOptions{})
			must(t, err)
			_ = s.WithLock(t.Context(), path, func(ctx context.Context, _ *chubby.Lock) error {
				began := time.Now()
				if err := closeOwn(ctx, cell, client, s); err != nil || time.Since(began) > time.Second {
					t.Errorf("Close returned %v after %v", err, time.Since(began))
				}
				return nil
			})
		})
	}
}

// If Close comes between the grant and the call of the function, the function does not run.
func TestNoWorkBeginsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := chubbytest.NewCell(t, 1).Dial()
		l, err := client.Lock(t.Context(), path)
		must(t, err)
		must(t, client.Close())
		_, err = session.Unwrap.Lock(l).Run(t.Context(), func(context.Context) error {
			t.Error("the function runs, although the cell has freed its lock")
			return nil
		})
		if !errors.Is(err, chubby.ErrClosed) {
			t.Errorf("got %v; want ErrClosed", err)
		}
	})
}

// Close does not cut short the time that an expired Watchdog gives the function, and does not wait after that time.
func TestCloseAfterWatchdog(t *testing.T) {
	bubble(t, "while the function may stop", func(t *testing.T) {
		cell, d := chubbytest.NewCell(t, 1), &drainer{drain: 4 * time.Second}
		client := cell.Dial()
		go func() { _ = client.RunLeader(t.Context(), path, nil, d.lead, chubby.Watchdog(3*time.Second)) }()
		d.handOver(t, cell.Node(0).Client, path, func() { _ = client.Close() })
	})
	bubble(t, "after the release", func(t *testing.T) {
		client, d := chubbytest.NewCell(t, 1).Dial(), &drainer{drain: 20 * time.Second}
		go func() { _ = client.RunLeader(t.Context(), path, nil, d.lead, chubby.Watchdog(time.Second)) }()
		time.Sleep(7 * time.Second)
		began := time.Now()
		if err := client.Close(); err != nil || time.Since(began) > time.Second {
			t.Errorf("Close returned %v after %v", err, time.Since(began))
		}
		time.Sleep(d.drain)
	})
}

// Replicas without disks still leave their cell after waiting for a function, so the last replica keeps the keys.
func TestReplicasLeaveCellAfterWaitingForWork(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, drain := range []time.Duration{2 * time.Second, 4500 * time.Millisecond, 20 * time.Second} {
		for _, closed := range []int{1, 2} {
			bubble(t, fmt.Sprintf("%d of 3 drain for %v", closed, drain), func(t *testing.T) {
				cell := chubbytest.NewCell(t, 3, withExpect)
				cell.Delay(10*time.Millisecond, 20*time.Millisecond)
				nodes, d := cell.Nodes(), &drainer{drain: drain}
				var working, closing sync.WaitGroup
				defer working.Wait()
				for i, n := range nodes[:closed] {
					working.Go(func() { _ = n.RunLeader(t.Context(), fmt.Sprint(path, i), nil, d.lead) })
				}
				must(t, errOf(nodes[2].Set(t.Context(), "/k", nil)))
				time.Sleep(3 * time.Second)
				for _, n := range nodes[:closed] {
					closing.Go(func() { _ = n.Close() })
				}
				closing.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				if _, err := nodes[2].Set(ctx, "/k", nil, chubby.IfExists()); err != nil {
					t.Error(err)
				}
				if members := nodes[2].Status().Members; len(members) != 3-closed {
					t.Errorf("the cell has %d members; want %d", len(members), 3-closed)
				}
			})
		}
	}
}

// After a panic the next holder waits for the LockDelay, whether the process recovers or runs its deferred Close.
func TestPanicKeepsLockDelay(t *testing.T) {
	for _, delay := range []time.Duration{0, 20 * time.Second} {
		for _, closes := range []bool{false, true} {
			bubble(t, fmt.Sprintf("delay %v, Close %t", delay, closes), func(t *testing.T) {
				cell := chubbytest.NewCell(t, 1)
				client := cell.Dial()
				var panicked time.Time
				func() {
					defer func() { _ = recover() }()
					_ = client.RunLeader(t.Context(), path, nil, func(context.Context, *chubby.Leadership) error {
						panicked = time.Now()
						panic("bug")
					}, chubby.LockDelay(delay))
				}()
				if time.Since(panicked) > time.Second {
					t.Errorf("the panic continued after %v", time.Since(panicked))
				}
				if closes {
					must(t, client.Close())
				}
				must(t, errOf(cell.Node(0).Lock(t.Context(), path)))
				waited, byLease := time.Since(panicked), closes && delay > 0
				if waited < delay || !byLease && waited > delay+time.Second {
					t.Errorf("the next holder waited for %v", waited)
				}
			})
		}
	}
}

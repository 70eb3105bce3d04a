package celltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// A call that fails because its context was canceled or timed out includes the context's cause in
// its error.
func TestErrorsWrapContextCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		for _, c := range []*chubby.Client{cell.Node(0).Client, cell.Dial()} {
			held, err := c.Lock(t.Context(), "/held")
			if err != nil {
				t.Fatal(err)
			}
			latch, err := recipes.NewCountDownLatch(c, "/latch", 1)
			if err != nil {
				t.Fatal(err)
			}
			// The cause is another call's error. The failed calls must not match ErrExists or
			// ErrUncertain, because those describe the outcome of the other call.
			sibling := fmt.Errorf("a sibling failed: %w, %w", chubby.ErrExists, chubby.ErrUncertain)
			waits := func() context.Context {
				ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, sibling)
				t.Cleanup(cancel)
				return ctx
			}
			ended, cancel := context.WithCancelCause(t.Context())
			cancel(sibling)
			second := func(_ any, err error) error { return err }
			errs := map[string]error{
				"Get":       second(c.Get(ended, "/a")),
				"Create":    second(c.Create(ended, "/a", nil, chubby.CreateOptions{})),
				"Txn":       second(c.Txn(ended, chubby.Txn{Then: []chubby.Op{chubby.OpGet("/a")}})),
				"Members":   second(c.Members(ended)),
				"Sessions":  second(listSessions(ended, c)),
				"Lock":      second(c.Lock(waits(), "/held")),
				"RunLeader": c.RunLeader(waits(), "/held", nil, func(context.Context, *chubby.Leadership) error { return nil }),
				"recipe":    latch.Wait(waits()),
			}
			for _, err := range c.Watch(waits(), "/quiet", chubby.WatchOptions{}) {
				errs["Watch"] = err
			}
			for name, err := range errs {
				switch {
				case !errors.Is(err, sibling) || strings.Count(err.Error(), "a sibling failed") != 1:
					t.Errorf("%s does not have the cause once: %v", name, err)
				case !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded):
					t.Errorf("%s lacks the error of its context: %v", name, err)
				case errors.Is(err, chubby.ErrExists) || errors.Is(err, chubby.ErrUncertain):
					t.Errorf("%s has the outcome of another call: %v", name, err)
				}
			}
			if err := held.Unlock(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A canceled call's error does not match context.DeadlineExceeded, and a timed-out call's error
// does not match context.Canceled, whatever cause the context carries.
func TestErrorsMatchOneContextError(t *testing.T) {
	for want, other := range map[error]error{
		context.Canceled: context.DeadlineExceeded, context.DeadlineExceeded: context.Canceled,
	} {
		synctest.Test(t, func(t *testing.T) {
			cause := fmt.Errorf("fetch prices: %w", other)
			ending := func() context.Context {
				if want == context.DeadlineExceeded {
					ctx, cancel := context.WithTimeoutCause(t.Context(), 3*time.Second, cause)
					t.Cleanup(cancel)
					return ctx
				}
				ctx, cancel := context.WithCancelCause(t.Context())
				time.AfterFunc(3*time.Second, func() { cancel(cause) })
				return ctx
			}
			check := func(call string, err error) {
				t.Helper()
				var netErr net.Error
				timeout := errors.As(err, &netErr) && netErr.Timeout()
				if !errors.Is(err, want) || errors.Is(err, other) || timeout != (want == context.DeadlineExceeded) {
					t.Errorf("%s: %v; want it to match only %v", call, err, want)
				}
			}
			cell := chubbytest.NewCell(t, 3)
			node, client := cell.Node(0), cell.Dial()
			noErr(t, errOf(cell.Leader().Lock(t.Context(), "/held")))
			check("waiting Lock", errOf(client.Lock(ending(), "/held")))

			var options chubby.DialOptions
			cell.DialWith(func(o *chubby.DialOptions) { options = *o })
			cell.Crash(1)
			cell.Crash(2)
			cell.CutClients(0)
			check("WaitReady", node.WaitReady(ending()))
			check("Dial", errOf(chubby.Dial(ending(), options)))
			for _, c := range []*chubby.Client{node.Client, client} {
				latch, err := recipes.NewCountDownLatch(c, "/latch", 1)
				noErr(t, err)
				check("Get", errOf(c.Get(ending(), "/a")))
				check("Set", errOf(c.Set(ending(), "/a", nil)))
				check("Lock", errOf(c.Lock(ending(), "/a")))
				check("NewSession", errOf(c.NewSession(ending(), chubby.SessionOptions{})))
				check("Members", errOf(c.Members(ending())))
				check("Sessions", errOf(listSessions(ending(), c)))
				check("RemoveMember", c.RemoveMember(ending(), "n2"))
				check("recipe", latch.Wait(ending()))
			}
		})
	}
}

// Calls that run a function under a lock return ErrLockLost when the lock is lost, even if the
// function returns only its context's error.
func TestWithLockReportsLostLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		client := cell.Dial()
		work := func(ctx context.Context) error {
			cell.CutClients(0)
			defer cell.Heal()
			<-ctx.Done()
			return ctx.Err()
		}
		// Without ErrLockLost, the caller would mistake the loss for its own shutdown.
		check := func(call string, err error) {
			t.Helper()
			if !errors.Is(err, chubby.ErrLockLost) || !errors.Is(err, context.Canceled) {
				t.Errorf("%s: %v; want ErrLockLost and the error of the work", call, err)
			}
		}
		check("WithLock", client.WithLock(t.Context(), "/a", func(ctx context.Context, _ *chubby.Lock) error {
			return work(ctx)
		}))
		check("TryWithLock", client.TryWithLock(t.Context(), "/try", func(ctx context.Context, _ *chubby.Lock) error {
			return work(ctx)
		}))
		seats, err := recipes.NewSemaphore(client, "/seats", 1)
		noErr(t, err)
		check("WithPermit", seats.WithPermit(t.Context(), func(ctx context.Context, _ *recipes.Permit) error {
			return work(ctx)
		}))
		check("WithLock and Unlock", client.WithLock(t.Context(), "/b", func(ctx context.Context, l *chubby.Lock) error {
			defer l.Unlock(ctx)
			return work(ctx)
		}))
		jobs, err := recipes.NewLocker[*chubby.Lock](client, "/jobs", time.Hour)
		noErr(t, err)
		check("Locker.Run", errOf(jobs.Run(t.Context(), "report", work)))

		// When the program cancels the context itself, WithLock must not report a lost lock.
		ctx, shutDown := context.WithCancel(t.Context())
		err = client.WithLock(ctx, "/c", func(ctx context.Context, _ *chubby.Lock) error {
			shutDown()
			return ctx.Err()
		})
		if err != context.Canceled {
			t.Errorf("after a shutdown: %v", err)
		}
	})
}

// WithLock returns nil if its callback succeeded while the lock was still held, even if the lock
// cannot be released right away.
func TestWithLockReportsFinishedWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		client := cell.Dial()
		for name, cut := range map[string]bool{"the context has ended": false, "the cell is silent": true} {
			ctx, cancel := context.WithCancel(t.Context())
			err := client.WithLock(ctx, "/job", func(context.Context, *chubby.Lock) error {
				if cut {
					cell.CutClients(0)
				} else {
					cancel()
				}
				return nil
			})
			cancel()
			// An error would make the caller repeat finished work.
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
			cell.Heal()
			soon, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			err = cell.Leader().WithLock(soon, "/job", func(context.Context, *chubby.Lock) error { return nil })
			cancel()
			if err != nil {
				t.Errorf("%s, and the lock is not released: %v", name, err)
			}
		}
	})
}

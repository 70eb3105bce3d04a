package chubbyhttp_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// LeadWhile serves a request that has waited for it, lets that request finish after the work has
// returned, and turns only a failure of the work into a step-down.
func TestLeadWhileServesDuringWork(t *testing.T) {
	for name, c := range map[string]struct {
		err                  error
		cancelled, stepsDown bool
	}{
		"finished":  {},
		"failed":    {err: io.EOF, stepsDown: true},
		"voluntary": {err: chubby.ErrStepDown},
		"cancelled": {err: io.EOF, cancelled: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 1)
				l, err := cell.Node(0).Campaign(t.Context(), "/job", []byte("n0:80"))
				if err != nil {
					t.Fatal(err)
				}
				begun, finished := make(chan struct{}, 1), false
				h := chubbyhttp.ToLeader(cell.Node(0).Client, "/job", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					begun <- struct{}{}
					time.Sleep(time.Second)
					finished = r.Context().Err() == nil
				}))
				h.Transport = cell.Transport(0)
				defer h.Close()
				var request sync.WaitGroup
				defer request.Wait()
				request.Go(func() { h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)) })
				time.Sleep(3 * time.Second) // the leader loads its state
				if len(begun) > 0 {
					t.Fatal("the request was served before LeadWhile")
				}
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				err = h.LeadWhile(ctx, l, func(context.Context, *chubby.Leadership) error {
					<-begun
					if c.cancelled {
						cancel()
					}
					return c.err
				})
				if !finished {
					t.Error("LeadWhile has not let the request finish")
				}
				if wrapped := err != c.err; wrapped != c.stepsDown || !errors.Is(err, c.err) || wrapped && !errors.Is(err, chubby.ErrStepDown) {
					t.Errorf("LeadWhile returns %v for %v", err, c.err)
				}
			})
		})
	}
}

// The work of LeadWhile outlasts the running requests in a planned handover, but not the leadership,
// Drain or a deadline.
func TestLeadWhileStopsWorkLast(t *testing.T) {
	for name, c := range map[string]struct {
		request, stopsAfter time.Duration
		cancel, resign      bool
		with                error // the cause of the cancellation; ErrStepDown by default
		cause               error
	}{
		"handover":        {request: 2 * time.Second, cancel: true, stopsAfter: 2 * time.Second, cause: chubby.ErrStepDown},
		"hung handler":    {request: time.Minute, cancel: true, stopsAfter: 5 * time.Second, cause: chubby.ErrStepDown},
		"loss":            {request: time.Minute, resign: true, cause: chubby.ErrNotHeld},
		"loss in a drain": {request: time.Minute, cancel: true, resign: true, cause: chubby.ErrNotHeld},
		"foreign lock":    {request: time.Minute, cancel: true, with: chubby.ErrLockLost, cause: chubby.ErrLockLost},
		"session expired": {request: time.Minute, cancel: true, with: chubby.ErrSessionExpired, cause: chubby.ErrSessionExpired},
		"other cause":     {request: time.Minute, cancel: true, with: io.EOF, stopsAfter: 5 * time.Second, cause: io.EOF},
		"deadline":        {request: time.Minute, stopsAfter: 10 * time.Second, cause: context.DeadlineExceeded},
		"idle deadline":   {stopsAfter: 10 * time.Second, cause: context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := chubbytest.NewCell(t, 1).Leader()
				l, err := node.Campaign(t.Context(), "/job", []byte("n0:80"))
				if err != nil {
					t.Fatal(err)
				}
				h := chubbyhttp.ToLeader(node.Client, "/job", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
					time.Sleep(c.request)
				}))
				defer h.Close()
				began := time.Now()
				limited, release := context.WithTimeout(t.Context(), 10*time.Second)
				defer release()
				ctx, cancel := context.WithCancelCause(limited)
				defer cancel(nil)
				var running sync.WaitGroup
				defer running.Wait()
				running.Go(func() {
					err := h.LeadWhile(ctx, l, func(ctx context.Context, _ *chubby.Leadership) error {
						<-ctx.Done()
						if took, cause := time.Since(began), context.Cause(ctx); took != c.stopsAfter || !errors.Is(cause, c.cause) {
							t.Errorf("the work stops after %v with %v, want %v and %v", took, cause, c.stopsAfter, c.cause)
						}
						return ctx.Err()
					})
					want := context.Canceled
					if c.cause == context.DeadlineExceeded {
						want = c.cause
					}
					if err != want {
						t.Errorf("LeadWhile returns %v, want %v", err, want)
					}
				})
				synctest.Wait()
				running.Go(func() { h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)) })
				synctest.Wait()
				if c.cancel {
					cancel(cmp.Or(c.with, chubby.ErrStepDown))
					synctest.Wait()
				}
				if c.resign {
					if err := l.Resign(t.Context()); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

// When a second lock that LeadWhile runs under ends, for whatever cause, the work and the requests
// stop at once.
func TestLeadWhileStopsWithSecondLock(t *testing.T) {
	for name, c := range map[string]struct {
		lose  func(working context.Context, node *chubby.Node, lock *chubby.Lock) error
		cause error
	}{
		"MaxHold": {cause: chubby.ErrLockLost, lose: func(context.Context, *chubby.Node, *chubby.Lock) error { return nil }},
		"Unlock": {cause: chubby.ErrNotHeld, lose: func(ctx context.Context, _ *chubby.Node, lock *chubby.Lock) error {
			return lock.Unlock(ctx)
		}},
		"session closed": {cause: chubby.ErrClosed, lose: func(ctx context.Context, _ *chubby.Node, lock *chubby.Lock) error {
			return lock.Session().Close(ctx)
		}},
		"lease ran out": {cause: chubby.ErrLockLost, lose: func(ctx context.Context, node *chubby.Node, lock *chubby.Lock) error {
			return node.EndSession(context.WithoutCancel(ctx), lock.Session().ID())
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 1)
				node := cell.Leader()
				l, err := node.Campaign(t.Context(), "/job", []byte("n0:80"))
				if err != nil {
					t.Fatal(err)
				}
				requests := make(chan context.Context)
				h := chubbyhttp.ToLeader(node.Client, "/job", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					requests <- r.Context()
					time.Sleep(time.Minute)
				}))
				defer h.Close()
				var request sync.WaitGroup
				defer request.Wait()
				cell.Delay(time.Millisecond, time.Millisecond) // a release must wait for its response
				_ = cell.Dial().WithLock(t.Context(), "/data", func(ctx context.Context, lock *chubby.Lock) error {
					return h.LeadWhile(ctx, l, func(working context.Context, _ *chubby.Leadership) error {
						synctest.Wait()
						request.Go(func() { h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)) })
						serving := <-requests
						if err := c.lose(working, node, lock); err != nil {
							t.Error(err)
						}
						<-ctx.Done()
						lost := time.Now()
						for what, ctx := range map[string]context.Context{"work": working, "request": serving} {
							<-ctx.Done()
							if took, cause := time.Since(lost), context.Cause(ctx); took != 0 || !errors.Is(cause, c.cause) {
								t.Errorf("the %s stops after %v with %v, want at once with %v", what, took, cause, c.cause)
							}
						}
						return nil
					})
				}, chubby.MaxHold(30*time.Second))
			})
		})
	}
}

// While requests drain in a shutdown, the work can still use its context to take and release locks.
func TestLeadWhileWorkUsesLocksDuringDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := chubbytest.NewCell(t, 3).Leader()
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		saved := make(chan error, 1)
		h := chubbyhttp.ToLeader(node.Client, "/job", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			shutDown()
			if err := <-saved; err != nil {
				t.Error(err)
			}
		}))
		defer h.Close()
		var request sync.WaitGroup
		defer request.Wait()
		work := func(working context.Context, l *chubby.Leadership) error {
			synctest.Wait()
			request.Go(func() { h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)) })
			<-ctx.Done()
			lock, err := node.Lock(working, "/order")
			if err == nil {
				err = lock.Unlock(working)
			}
			saved <- err
			<-working.Done()
			return nil
		}
		err := node.RunLeader(ctx, "/job", []byte("n0:80"), func(ctx context.Context, l *chubby.Leadership) error {
			return h.LeadWhile(ctx, l, work)
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("RunLeader returns %v", err)
		}
	})
}

// When a sibling's error cancels the context, as in an errgroup, requests drain unless that error
// wraps the loss of a lock.
func TestLeadWhileDrainsUnlessSiblingWrapsLockError(t *testing.T) {
	for cause, wantDrain := range map[error]bool{
		fmt.Errorf("wrapped: %w", chubby.ErrLockLost):   false,
		fmt.Errorf("wrapped: %w", chubby.ErrClosed):     false,
		fmt.Errorf("formatted: %v", chubby.ErrLockLost): true,
		fmt.Errorf("formatted: %v", chubby.ErrClosed):   true,
	} {
		synctest.Test(t, func(t *testing.T) {
			node := chubbytest.NewCell(t, 1).Leader()
			group, fail := context.WithCancelCause(t.Context())
			drained := false
			h := chubbyhttp.ToLeader(node.Client, "/job", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				fail(cause)
				time.Sleep(time.Second)
				drained = r.Context().Err() == nil
			}))
			defer h.Close()
			_ = node.RunLeader(group, "/job", []byte("n0:80"), func(ctx context.Context, l *chubby.Leadership) error {
				return h.LeadWhile(ctx, l, func(context.Context, *chubby.Leadership) error {
					synctest.Wait()
					h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))
					return nil
				})
			})
			if drained != wantDrain {
				t.Errorf("%v: the request drained: %v, want %v", cause, drained, wantDrain)
			}
		})
	}
}

package chubbyhttp_test

import (
	"context"
	"errors"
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

package celltest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// The error of a call has the cause of its context, but the outcome of another call in that cause
// does not pass for its own.
func TestErrorsCarryTheCause(t *testing.T) {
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

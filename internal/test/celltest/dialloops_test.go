package celltest

import (
	"context"
	"errors"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// loopsOn returns each kind of loop on the key at path, reduced to the values that it yields.
func loopsOn(ctx context.Context, c *chubby.Client, path string) map[string]iter.Seq2[string, error] {
	events := c.Watch(ctx, path, chubby.WatchOptions{})
	return map[string]iter.Seq2[string, error]{
		"Watch":         yieldValues(events, func(e chubby.Event) []byte { return e.Entry.Data }),
		"Observe":       yieldValues(c.Observe(ctx, path), func(e chubby.Entry) []byte { return e.Data }),
		"ObserveLeader": yieldValues(c.ObserveLeader(ctx, path), func(l chubby.LeaderInfo) []byte { return l.Value }),
		"ObserveTree": yieldValues(c.ObserveTree(ctx, path), func(tree chubby.Tree) []byte {
			e, _ := tree.Get(path)
			return e.Data
		}),
	}
}

func yieldValues[T any](loop iter.Seq2[T, error], value func(T) []byte) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		loop(func(v T, err error) bool { return yield(string(value(v)), err) })
	}
}

// A running loop continues after an outage that outlasts MaxRetries, also if it still has an event to handle.
func TestRunningLoopsIgnoreMaxRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		cell.Leader()
		client := cell.DialWith(func(o *chubby.DialOptions) { o.MaxRetries = 1 })
		if _, err := cell.Leader().Campaign(ctx, "/key", nil); err != nil {
			t.Fatal(err)
		}
		for name, loop := range loopsOn(ctx, client, "/key") {
			next, stop := iter.Pull2(loop)
			defer stop()
			writeAndAwait := func(values ...string) {
				for _, v := range values {
					if _, err := cell.Leader().Set(ctx, "/key", []byte(name+v)); err != nil {
						t.Fatal(err)
					}
				}
				for got, want := "", name+values[len(values)-1]; got != want; {
					var err error
					if got, err, _ = next(); err != nil {
						t.Fatalf("%s: got %v, want %q", name, err, want)
					}
				}
			}
			writeAndAwait("1")
			writeAndAwait("2", "3") // Observe keeps the second event, and reads again during the outage.
			for _, v := range []string{"4", "5"} {
				cell.CutClients(0)
				time.AfterFunc(time.Minute, cell.Heal)
				writeAndAwait(v)
			}
		}
	})
}

// MaxRetries ends a loop that cannot start, and the reads that share code with the loops.
func TestStartOfLoopsObeysMaxRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		cell.Leader()
		client := cell.DialWith(func(o *chubby.DialOptions) { o.MaxRetries = 3 })
		cell.Stop(0)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		errs := make(map[string]error)
		for name, loop := range loopsOn(ctx, client, "/key") {
			errs[name] = nil // A loop must not end silently.
			for _, err := range loop {
				errs[name] = err
			}
		}
		_, errs["FastGet"] = client.FastGet(ctx, "/key")
		_, errs["Leader"] = client.Leader(ctx, "/key")
		_, errs["GetTree"] = client.GetTree(ctx, "/key")
		for name, err := range errs {
			if !errors.Is(err, chubby.ErrNoLeader) || errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: got %v, want ErrNoLeader before the deadline", name, err)
			}
		}
	})
}

// When its context ends, a remote ObserveTree blames the cell only if there is an outage.
func TestEndOfObserveTreeNamesOnlyRealOutage(t *testing.T) {
	for _, outage := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			cell := chubbytest.NewCell(t, 1)
			cell.Leader()
			client := cell.Dial()
			ctx, cancel := context.WithTimeout(t.Context(), 33*time.Second)
			defer cancel()
			var err error
			for _, err = range client.ObserveTree(ctx, "/config") {
				if err == nil && outage {
					cell.Stop(0)
				}
			}
			blames := errors.Is(err, chubby.ErrNoLeader) || errors.Is(err, chubby.ErrNoQuorum)
			if !errors.Is(err, context.DeadlineExceeded) || blames != outage {
				t.Errorf("outage %t: %v", outage, err)
			}
		})
	}
}

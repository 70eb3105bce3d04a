package witness

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// delayedSlot is a witness store whose requests take a set time.
type delayedSlot struct {
	slot
	takes time.Duration
}

func (r *delayedSlot) wait(ctx context.Context) error {
	select {
	case <-time.After(r.takes):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *delayedSlot) Load(ctx context.Context) ([]byte, string, error) {
	if err := r.wait(ctx); err != nil {
		return nil, "", err
	}
	return r.slot.Load(ctx)
}

func (r *delayedSlot) Swap(ctx context.Context, version string, value []byte) error {
	if err := r.wait(ctx); err != nil {
		return err
	}
	return r.slot.Swap(ctx, version, value)
}

// A node obtains the tie-breaking vote from an external store on the first try, even when that
// store has been taking several seconds per request.
func TestFirstWitnessWriteSucceedsAfterSlowReads(t *testing.T) {
	// A failover waits for the first write to the store, so slow reads must already have raised the
	// timeout of that write.
	for _, takes := range []time.Duration{3 * time.Second, 9 * time.Second} {
		t.Run(takes.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := new(delayedSlot)
				v := New(r)
				id, err := v.Found(t.Context(), "cell", 1, 1, Pair(a, b))
				if err != nil {
					t.Fatal(err)
				}
				r.takes = takes
				for range 5 { // Each read that times out doubles the timeout.
					err = v.Look(t.Context(), id, a, 1)
					time.Sleep(10 * time.Second)
				}
				if err != nil {
					t.Fatal(err)
				}
				if ok, _, err := v.Claim(t.Context(), id, a, 1); !ok {
					t.Errorf("Claim = false, %v, want true", err)
				}
			})
		})
	}
}

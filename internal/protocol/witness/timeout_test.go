package witness

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// deaf is a witness store whose Load ignores its context and blocks until shut is closed.
type deaf struct {
	slot
	shut chan struct{}
}

func (d *deaf) Load(ctx context.Context) ([]byte, string, error) {
	<-d.shut
	return d.slot.Load(ctx)
}

// A node's request to an external store, such as S3, times out near its deadline even if the
// store's client library hangs.
func TestHangingWitnessStoreDoesNotBlockCallers(t *testing.T) {
	// Requests must reach the store again once the hang is over.
	synctest.Test(t, func(t *testing.T) {
		d := &deaf{shut: make(chan struct{})}
		v := New(d)
		look := func(timeout time.Duration) (took time.Duration, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			start := time.Now()
			err = v.Look(ctx, "witness/x", a, 0)
			return time.Since(start), err
		}
		for i := range 2 * callsMax {
			if took, err := look(time.Second); !errors.Is(err, errRegisterHangs) || took > time.Second+callGrace {
				t.Errorf("call %d: %v after %v", i, err, took)
			}
		}
		go look(time.Minute)
		synctest.Wait()
		if took, err := look(time.Minute); !errors.Is(err, errBusy) || took > turnTimeout {
			t.Errorf("while another one asks: %v after %v", err, took)
		}
		close(d.shut)
		synctest.Wait()
		if _, err := look(time.Second); !errors.Is(err, ErrOther) {
			t.Errorf("when it answers again: %v", err)
		}
	})
}

// unreplicatedSlot is a witness store whose Swap waits for a standby, and succeeds when it is cancelled.
type unreplicatedSlot struct{ *slot }

func (r unreplicatedSlot) Swap(ctx context.Context, version string, value []byte) error {
	<-ctx.Done()
	return r.slot.Swap(ctx, version, value)
}

// Neither a node nor a recovery relies on a write that the store confirms after its context has ended.
func TestWriteThatSucceedsAfterItsContextIsUncertain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := new(slot)
		id, err := New(r).Found(t.Context(), "cell", 1, 1, Pair(a, b))
		if err != nil {
			t.Fatal(err)
		}
		v := New(unreplicatedSlot{r})
		if ok, _, err := v.Claim(t.Context(), id, a, 1); ok || v.Alone(id, 1) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Claim = %t, %v, want false and DeadlineExceeded", ok, err)
		}
		c := raft.Configuration{Servers: []raft.Server{{ID: a}, {ID: b}, {ID: id}}}
		if err := Inherit(t.Context(), unreplicatedSlot{r}, a, c, false); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Inherit: got %v, want DeadlineExceeded", err)
		}
	})
}

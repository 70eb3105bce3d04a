package chubbytest_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// counting is a service that must count each event at most once. It repeats an Add if retries accepts
// the error.
func counting(retries func(error) bool) func(*testing.T, *chubbytest.Cell) chubbytest.Service {
	return func(t *testing.T, cell *chubbytest.Cell) chubbytest.Service {
		client := cell.Dial()
		if _, err := client.Set(t.Context(), "/count", []byte("0")); err != nil {
			t.Fatal(err)
		}
		var events atomic.Int64
		count := func(ctx context.Context, p *process, _ chubby.Sequencer) error {
			events.Add(1)
			for {
				_, err := remoteCounter{p, client}.Add(ctx, "/count", 1, math.MaxInt64)
				if err == nil || ctx.Err() != nil || !retries(err) {
					return err
				}
			}
		}
		return chubbytest.Service{
			Patience: shortPatience,
			Main:     asLeader(every(time.Second, count)),
			Check: func(ctx context.Context) error {
				e, err := client.Get(ctx, "/count")
				if n, _ := strconv.ParseInt(string(e.Data), 10, 64); n > events.Load() {
					return fmt.Errorf("an event was counted twice: got %d, want at most %d", n, events.Load())
				}
				return err
			},
		}
	}
}

// With the manual's adapter, Simulate fails a service that repeats Add after ErrUncertain, and passes a
// service that repeats Add only after other errors.
func TestAdapterWithErrUncertainGivesRightVerdicts(t *testing.T) {
	trial := under("lost response")
	isUncertain := func(err error) bool { return errors.Is(err, chubby.ErrUncertain) }
	if failure, _ := trial.RunWithCell(t, counting(isUncertain)); !strings.Contains(failure, "counted twice") {
		t.Errorf("retry after ErrUncertain: got the failure %q, want an event that was counted twice", failure)
	}
	isCertain := func(err error) bool { return !isUncertain(err) }
	if failure, gaps := trial.RunWithCell(t, counting(isCertain)); failure != "" || len(gaps) > 0 {
		t.Errorf("retry after other errors: got the gaps %q and the failure: %s", gaps, failure)
	}
}

package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// A steady load keeps its rate, although its callers could make far more calls.
func TestSteadyKeepsItsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := measure(t.Context(), newFake(), workload{callers: 16, at: atLeader, prepare: steady(500, put)}, 4*time.Second)
		if rate := got.opsPerSecond(); got.err != nil || rate < 475 || rate > 525 || got.p99 != time.Millisecond {
			t.Errorf("got %+v, want about 2,000 operations of 1 ms", got)
		}
	})
}

// Only the small writes count in a workload of small writes beside large ones.
func TestPutBesideLargeCountsOneCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := workload{callers: 5, at: atLeader, long: true, prepare: putBesideLarge(1024)}
		if got := measure(t.Context(), newFake(), w, 40*time.Millisecond); got.err != nil || got.ops != 80 {
			t.Errorf("got %+v, want 80 operations", got)
		}
	})
}

// lagging is a fake whose restarted member serves reads after 120 ms. An earlier read hangs.
type lagging struct {
	*fake
	net      *network
	forgets  bool // the member reads an old value
	ready    time.Time
	value    string
	stopped  []int
	delayed  bool // the network had its round trip when the member started
	fastPuts int  // made while the network was suspended
}

func (l *lagging) network() *network { return l.net }

func (l *lagging) stop(node int) error {
	l.stopped = append(l.stopped, node)
	return nil
}

func (l *lagging) start(int) error {
	l.ready, l.delayed = time.Now().Add(120*time.Millisecond), !l.net.suspended.Load()
	return nil
}

func (l *lagging) Put(ctx context.Context, node int, key, value string) error {
	if l.net.suspended.Load() {
		l.fastPuts++
	}
	if !l.forgets {
		l.value = value
	}
	return l.fake.Put(ctx, node, key, value)
}

func (l *lagging) Get(ctx context.Context, _ int, _ string) (string, error) {
	if time.Now().Before(l.ready) {
		<-ctx.Done()
		return "", ctx.Err()
	}
	return l.value, nil
}

// The time to catch up runs from the follower's start to its first read, with the round trip in place.
func TestCatchUpTimesFirstRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &lagging{fake: newFake(), net: newNetwork(time.Millisecond)}
		got := measure(t.Context(), l, workload{once: catchUp(10)}, time.Second)
		if got.err != nil || got.p50 != 150*time.Millisecond {
			t.Errorf("got %+v, want 150 ms", got)
		}
		if len(l.stopped) != 1 || l.stopped[0] == l.Leader() || l.fastPuts != 10 || !l.delayed {
			t.Errorf("stopped %v, %d writes without delay, delay at the start: %v; want a follower, 10, true", l.stopped, l.fastPuts, l.delayed)
		}
	})
}

// A restarted member that reads an old value gives an error, and no figure.
func TestCatchUpRejectsStaleRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &lagging{fake: newFake(), net: newNetwork(time.Millisecond), forgets: true}
		got := measure(t.Context(), l, workload{once: catchUp(10)}, time.Second)
		if got.err == nil || !strings.Contains(got.err.Error(), "the restarted member read") {
			t.Errorf("got %v, want an error about the value", got.err)
		}
	})
}

// Each system forms a cell behind the proxies, and its restarted follower reads what it has missed.
func TestDistantSystemsCatchUp(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, op := range distantOpeners(regionRoundTrip) {
		t.Run(op.name, func(t *testing.T) {
			t.Parallel()
			// On a busy machine, an election can fail a write, or leave the cell without a Raft leader for a moment.
			for attempt := 1; ; attempt++ {
				err := openAndCatchUp(t.Context(), op, t.TempDir())
				if err == nil {
					return
				}
				if attempt == 3 || strings.Contains(err.Error(), "the restarted member read") {
					t.Fatal(err)
				}
				t.Logf("attempt %d: %v", attempt, err)
			}
		})
	}
}

func openAndCatchUp(ctx context.Context, op opener, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	s, err := op.open(ctx, dir)
	if err != nil {
		return err
	}
	return errors.Join(measure(ctx, s, workload{once: catchUp(10)}, 0).err, s.Close())
}

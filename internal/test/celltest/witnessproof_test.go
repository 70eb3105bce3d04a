package celltest

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// oddStore is a witness store for which each test supplies its own Swap.
type oddStore struct {
	swap func(ctx context.Context, version string, value []byte) error

	mu     sync.Mutex
	value  []byte
	writes int
}

var errOtherVersion = errors.New("412 Precondition Failed")

func (s *oddStore) Load(context.Context) ([]byte, string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.writes == 0 {
		return nil, "", nil
	}
	return s.value, strconv.Itoa(s.writes), nil
}

func (s *oddStore) Swap(ctx context.Context, version string, value []byte) error {
	return s.swap(ctx, version, value)
}

// swapAfter checks the version, and replaces the value d later. The two steps are not atomic.
func (s *oddStore) swapAfter(d time.Duration, version string, value []byte) error {
	if _, now, _ := s.Load(context.Background()); now != version {
		return errOtherVersion
	}
	time.Sleep(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.value, s.writes = value, s.writes+1
	return nil
}

func (s *oddStore) newPair(t *testing.T) *chubbytest.Cell {
	return chubbytest.NewCell(t, 2, func(o *chubby.Options) { o.Witness = s })
}

// judgeStore waits up to a minute for the witness to get its vote, and returns the witness status
// that the Raft leader reported last.
func judgeStore(cell *chubbytest.Cell) (w chubby.WitnessStatus) {
	for end := time.Now().Add(time.Minute); !w.Votes && time.Now().Before(end); time.Sleep(time.Second) {
		w = cell.Leader().Status().Witness
	}
	return w
}

func wantRefused(t *testing.T, w chubby.WitnessStatus) {
	t.Helper()
	if w.Votes || !strings.Contains(w.Trouble, "cannot be a witness") {
		t.Errorf("the store is not refused: %+v", w)
	}
}

// After finding that an external store lacks atomic compare-and-swap, a two-node cell refuses to
// use the store as a tie-breaker until a node restarts.
func TestNonAtomicWitnessStoreIsRefusedUntilRestart(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// The node that has to restart is the node that tested the store.
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, oneByOne := new(oddStore), make(chan struct{}, 1)
		s.swap = func(_ context.Context, version string, value []byte) error {
			if version != "" {
				oneByOne <- struct{}{}
				defer func() { <-oneByOne }()
			}
			return s.swapAfter(5*time.Millisecond, version, value)
		}
		cell := s.newPair(t)
		wantRefused(t, judgeStore(cell))
		first := cell.Index(cell.Leader())
		if err := cell.Node(first).TransferLeadership(within(t, time.Minute), ""); err != nil {
			t.Fatal(err)
		}
		wantRefused(t, judgeStore(cell))
		cell.Stop(first)
		cell.Restart(first)
		if w := judgeStore(cell); !w.Votes {
			t.Errorf("the store is not tested again after a restart: %+v", w)
		}
	})
}

// A two-node cell correctly detects whether its external tie-breaking store supports
// compare-and-swap, even if the store allows only one write per second.
func TestThrottledWitnessStoreMustCompareVersions(t *testing.T) {
	t.Parallel()
	for _, compares := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, last := new(oddStore), make(chan time.Time, 1)
			last <- time.Time{}
			s.swap = func(ctx context.Context, version string, value []byte) error {
				at := <-last
				defer func() { last <- at }()
				if time.Since(at) < time.Second {
					return errors.New("429 Too Many Requests")
				}
				at = time.Now()
				if !compares {
					_, version, _ = s.Load(ctx)
				}
				return s.swapAfter(0, version, value)
			}
			if w := judgeStore(s.newPair(t)); !compares {
				wantRefused(t, w)
			} else if !w.Votes {
				t.Errorf("a sound store has no vote: %+v", w)
			}
		})
	}
}

// When a two-node cell tests whether a store such as S3 is safe to use as a tie-breaker, a slow but
// correct store passes.
func TestWitnessStoreWithSlowConflictsGetsVote(t *testing.T) {
	t.Parallel()
	// The cell tests compare-and-swap by sending competing writes. This store makes each write that
	// finds the store busy wait 2 s.
	synctest.Test(t, func(t *testing.T) {
		s, locked := new(oddStore), make(chan struct{}, 1)
		s.swap = func(ctx context.Context, version string, value []byte) error {
			for ctx.Err() == nil {
				select {
				case locked <- struct{}{}:
					defer func() { <-locked }()
					time.Sleep(5 * time.Millisecond)
					return s.swapAfter(0, version, value)
				default:
				}
				select {
				case <-time.After(2 * time.Second):
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		}
		if w := judgeStore(s.newPair(t)); !w.Votes {
			t.Errorf("a sound store has no vote: %+v", w)
		}
	})
}

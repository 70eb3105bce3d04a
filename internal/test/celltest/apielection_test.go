package celltest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// electionLines collects the log messages about won and lost elections.
type electionLines struct {
	slog.Handler
	mu    sync.Mutex
	lines []string
}

func (*electionLines) Enabled(context.Context, slog.Level) bool { return true }
func (e *electionLines) WithAttrs([]slog.Attr) slog.Handler     { return e }

func (e *electionLines) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "leading" || r.Message == "no longer leading" {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.lines = append(e.lines, r.Message)
	}
	return nil
}

// A node logs a line and updates the chubby_leaderships gauge each time it starts or stops leading
// an election.
func TestLeadershipIsLoggedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		log := &electionLines{Handler: slog.DiscardHandler}
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Logger = slog.New(log) })
		node := cell.Node(0)
		var want []string
		expect := func(line string, gauge float64) {
			t.Helper()
			synctest.Wait()
			want = append(want, line)
			log.mu.Lock()
			defer log.mu.Unlock()
			if !slices.Equal(log.lines, want) {
				t.Fatalf("the log has %q, want %q", log.lines, want)
			}
			metrics := node.Metrics()
			i := slices.IndexFunc(metrics, func(m chubby.Metric) bool { return m.Name == "chubby_leaderships" })
			if i < 0 || metrics[i].Value != gauge {
				t.Fatalf("after %q the gauge is not %v: %v", line, gauge, metrics)
			}
		}

		// An ordinary lock must be neither logged nor counted.
		if _, err := node.Lock(ctx, "/lock"); err != nil {
			t.Fatal(err)
		}
		l, err := node.Campaign(ctx, "/e", nil)
		if err != nil {
			t.Fatal(err)
		}
		expect("leading", 1)
		if info, err := cell.Dial().LockInfo(ctx, "/e"); err != nil || info.Epoch != l.Sequencer().Epoch {
			t.Errorf("LockInfo has the epoch %d, %v; want that of %v", info.Epoch, err, l.Sequencer())
		}

		// Without a quorum, the cell cannot expire the session.
		cell.Partition([]int{0}, []int{1}, []int{2})
		<-l.Context().Done()
		expect("no longer leading", 0)

		cell.Heal()
		for state := range l.Session().States(ctx) {
			if state == chubby.SessionActive {
				break
			}
		}
		expect("leading", 1)

		if err := l.Resign(ctx); err != nil {
			t.Fatal(err)
		}
		expect("no longer leading", 0)

		if l, err = node.Campaign(ctx, "/e", nil); err != nil {
			t.Fatal(err)
		}
		expect("leading", 1)
		if err := l.Session().Close(ctx); err != nil {
			t.Fatal(err)
		}
		expect("no longer leading", 0)
	})
}

// When the function passed to RunLeader returns ErrStepDown, the replica hands the leadership to
// the next waiting replica and queues for another turn.
func TestErrStepDownLetsWaitingCandidateLead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		node := chubbytest.NewCell(t, 1).Node(0)
		var tokens []chubby.Sequencer
		err := node.RunLeader(ctx, "/e", nil, func(_ context.Context, l *chubby.Leadership) error {
			tokens = append(tokens, l.Sequencer())
			if len(tokens) > 1 {
				return nil
			}
			go node.RunLeader(ctx, "/e", nil, func(_ context.Context, l *chubby.Leadership) error {
				tokens = append(tokens, l.Sequencer())
				return nil
			})
			for waiters := 0; waiters == 0; {
				info, err := node.LockInfo(ctx, "/e")
				if err != nil {
					return err
				}
				waiters = info.Waiters
			}
			return fmt.Errorf("%w: no database", chubby.ErrStepDown)
		})
		if err != nil || len(tokens) != 3 || tokens[0].Generation >= tokens[1].Generation || tokens[1].Generation >= tokens[2].Generation {
			t.Errorf("RunLeader returned %v after the leaders %v; want nil after three", err, tokens)
		}
	})
}

// RunLeader returns context.Canceled only if the caller's own context was canceled.
func TestRunLeaderIsCanceledOnlyByItsCaller(t *testing.T) {
	own := errors.New("the program's own")
	for _, tc := range []struct {
		name     string
		fn       func(ctx context.Context, l *chubby.Leadership, cancel func()) error
		want     error
		canceled bool
	}{
		{"resign", func(ctx context.Context, l *chubby.Leadership, _ func()) error {
			return errors.Join(l.Resign(ctx), ctx.Err())
		}, chubby.ErrNotHeld, false},
		{"close the session", func(ctx context.Context, l *chubby.Leadership, _ func()) error {
			return errors.Join(l.Session().Close(ctx), ctx.Err())
		}, chubby.ErrClosed, false},
		{"another context", func(context.Context, *chubby.Leadership, func()) error {
			return errors.Join(own, context.Canceled)
		}, own, false},
		{"step down during the shutdown", func(_ context.Context, _ *chubby.Leadership, cancel func()) error {
			cancel()
			return chubby.ErrStepDown
		}, context.Canceled, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				node := chubbytest.NewCell(t, 1).Node(0)
				err := node.RunLeader(ctx, "/e", nil, func(ctx context.Context, l *chubby.Leadership) error {
					return tc.fn(ctx, l, cancel)
				})
				if !errors.Is(err, tc.want) || errors.Is(err, context.Canceled) != tc.canceled {
					t.Errorf("got %v; want %v, and canceled: %v", err, tc.want, tc.canceled)
				}
			})
		})
	}
}

// A process that asks who leads the application also learns that leader's fencing token.
func TestLeaderInfoIncludesFencingToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cell := chubbytest.NewCell(t, 3)
		l, err := cell.Node(0).Campaign(ctx, "/e", nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range []*chubby.Client{cell.Node(1).Client, cell.Dial()} {
			if info, err := c.Leader(ctx, "/e"); err != nil || info.Sequencer != l.Sequencer() {
				t.Errorf("Leader has %v, %v; want %v", info.Sequencer, err, l.Sequencer())
			}
			for info, err := range c.ObserveLeader(ctx, "/e") {
				if err != nil || info.Sequencer != l.Sequencer() {
					t.Errorf("ObserveLeader has %v, %v; want %v", info.Sequencer, err, l.Sequencer())
				}
				break
			}
		}
	})
}

// The struct that describes the application's current leader can be encoded as JSON even when
// nobody leads and the struct is empty.
func TestEmptyLeaderInfoMarshalsToJSON(t *testing.T) {
	if _, err := json.Marshal(chubby.LeaderInfo{}); err != nil {
		t.Error(err)
	}
}

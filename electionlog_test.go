package chubby_test

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// electionLines keeps the lines that tell of won and lost elections.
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

// The log and the gauge follow a leadership through a cut, its rescue and its end. A lock is in neither.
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

		cell.Partition([]int{0}, []int{1}, []int{2}) // so that nobody can end the session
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

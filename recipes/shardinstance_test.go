package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// logText collects the lines of a logger.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// The error of a part's last flush is logged, however many other parts return cancelled calls before it.
func TestShardsLogErrorAfterContextHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logText
		node := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) }).Leader()
		flush := func(ctx context.Context, part string, _ chubby.Sequencer) error {
			<-ctx.Done()
			switch part {
			case "0":
				time.Sleep(100 * time.Millisecond)
				return errors.New("120 records were not written")
			case "1":
				return ctx.Err()
			}
			time.Sleep(time.Millisecond)
			return fmt.Errorf("poll: %w", ctx.Err())
		}
		err := mustShards(t, node.Client, 20).Run(within(t, 5*time.Second), recipes.Instance{ID: "a"}, flush)
		wantErr(t, err, context.DeadlineExceeded)
		synctest.Wait()
		for text, want := range map[string]bool{"120 records": true, "poll: ": true, `path=/work/parts/1 cause=`: false} {
			if got := strings.Contains(log.String(), text); got != want {
				t.Errorf("the log contains %q: got %v, want %v\n%s", text, got, want, log.String())
			}
		}
	})
}

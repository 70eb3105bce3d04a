package monitor

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// slowHandler is a slog.Handler that records log lines as text, and can be made to hang.
type slowHandler struct {
	mu    *sync.Mutex // the handler hangs while the test holds mu
	level *slog.LevelVar
	out   *strings.Builder
	text  slog.Handler
}

func newSlowHandler() slowHandler {
	h := slowHandler{mu: new(sync.Mutex), level: new(slog.LevelVar), out: new(strings.Builder)}
	h.text = slog.NewTextHandler(h.out, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}})
	return h
}

func (h slowHandler) Enabled(_ context.Context, l slog.Level) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return l >= h.level.Level()
}

func (h slowHandler) Handle(ctx context.Context, r slog.Record) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.text.Handle(ctx, r)
}

func (h slowHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.text = h.text.WithAttrs(attrs)
	return h
}

func (h slowHandler) WithGroup(name string) slog.Handler {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.text = h.text.WithGroup(name)
	return h
}

// A node's log calls do not block when the application's slog handler hangs.
func TestLoggingDoesNotBlockOnHangingHandler(t *testing.T) {
	h := newSlowHandler()
	q, log := newQueue(slog.New(h))
	h.mu.Lock()
	log = log.With("node", "a").WithGroup("g")
	log.Info("first")
	const more = 5
	// Log enough lines to overflow the queue, whether or not its goroutine has already dequeued the
	// first line.
	for i := range maxQueuedLines + more + 1 {
		log.Debug("not asked for")
		log.Info("line", "n", i)
	}
	q.Flush(time.Nanosecond) // times out, because the handler hangs
	h.mu.Unlock()
	q.Flush(time.Minute)
	// The recovered handler receives the queued lines in order, then a count of the dropped lines.
	lines := strings.Split(strings.TrimSpace(h.out.String()), "\n")
	if len(lines) < maxQueuedLines+1 || lines[0] != `level=INFO msg=first node=a` {
		t.Fatalf("%d lines, the first %q", len(lines), lines[0])
	}
	var dropped int
	last := lines[len(lines)-1]
	if _, err := fmt.Sscanf(last, `level=WARN msg="the logger was too slow, and lines were dropped" lines=%d`, &dropped); err != nil {
		t.Fatalf("the last line is %q", last)
	}
	for i, l := range lines[1 : len(lines)-1] {
		if want := fmt.Sprintf("level=INFO msg=line node=a g.n=%d", i); l != want {
			t.Fatalf("%q, want %q", l, want)
		}
	}
	if written := len(lines) - 2; written+dropped != maxQueuedLines+more+1 {
		t.Errorf("%d lines written and %d dropped, of %d", written, dropped, maxQueuedLines+more+1)
	}
}

// When the application changes the level of its slog handler, the node's logging uses the new level
// within a second.
func TestLogQueueFollowsLevelChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newSlowHandler()
		q, log := newQueue(slog.New(h))
		step := func(level slog.Level, want string) {
			t.Helper()
			h.level.Set(level)
			time.Sleep(levelCheckInterval)
			log.Debug("asks")
			synctest.Wait()
			h.out.Reset()
			log.Debug("debug")
			log.Info("info")
			log.Warn("warn")
			q.Flush(time.Minute)
			if got := strings.ReplaceAll(h.out.String(), "\n", ";"); got != want {
				t.Errorf("at %v: %q, want %q", level, got, want)
			}
		}
		step(slog.LevelInfo, "level=INFO msg=info;level=WARN msg=warn;")
		step(slog.LevelDebug, "level=DEBUG msg=debug;level=INFO msg=info;level=WARN msg=warn;")
		step(slog.LevelWarn, "level=WARN msg=warn;")
	})
}

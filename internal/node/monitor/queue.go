package monitor

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
)

const (
	maxQueuedLines     = 1000
	levelCheckInterval = time.Second
)

// Queue passes log lines to the program's handler in a goroutine of its own, so that the writer of
// a line never waits for the program's code. A handler may hang, for example on a disk or a network
// that does not respond. Even then, leases must be renewed and contexts must end in time.
//
// The Queue holds at most 1,000 lines. While it is full, it drops new lines, and later logs their
// number. The goroutine lives only while there are lines, and [Queue.Flush] waits for it.
type Queue struct {
	handler        slog.Handler
	debugEnabled   atomic.Bool  // the handler takes lines below INFO
	nextLevelCheck atomic.Int64 // when to ask the handler for its level again, in UnixNano
	stopped        atomic.Bool  // the handler is not called any more

	mu struct {
		sync.Mutex
		lines   []logLine
		dropped int
		idle    chan struct{} // closed when the writing goroutine ends; nil if none runs
	}
}

type logLine struct {
	ctx     context.Context
	handler func() slog.Handler
	record  slog.Record
}

// NewLogger returns the logger that a Node or a remote Client uses instead of the program's logger,
// and the queue between the two. The returned logger limits repeated lines; see notice.Limit.
func NewLogger(log *slog.Logger) (*Queue, *slog.Logger) {
	q, log := newQueue(log)
	return q, notice.NewLimit(log)
}

func newQueue(log *slog.Logger) (*Queue, *slog.Logger) {
	q := &Queue{handler: log.Handler()}
	if q.handler == slog.DiscardHandler {
		return q, log // Lines that are discarded need no queue.
	}
	q.refreshLevel()
	return q, slog.New(queueHandler{q, func() slog.Handler { return q.handler }})
}

// refreshLevel asks the program's handler whether it takes lines below INFO, and caches the result.
func (q *Queue) refreshLevel() {
	if q.stopped.Load() {
		return
	}
	q.debugEnabled.Store(q.handler.Enabled(context.Background(), slog.LevelDebug))
	q.nextLevelCheck.Store(time.Now().Add(levelCheckInterval).UnixNano())
}

const (
	// CloseTimeout bounds how long Close waits for a program's logger that hangs. Everything
	// else has ended by then.
	CloseTimeout = time.Minute
	// DoneTimeout bounds how long Done waits for the logger to write the queued lines.
	DoneTimeout = time.Second
)

// Flush waits until all lines have been written, but not longer than d.
func (q *Queue) Flush(d time.Duration) {
	q.mu.Lock()
	idle := q.mu.idle
	q.mu.Unlock()
	if idle == nil {
		return
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-idle:
	case <-t.C:
	}
}

// Stop waits up to d for all lines to be written, and drops those that are left or come later. Then
// it waits up to d again for a call of the handler that has begun.
func (q *Queue) Stop(d time.Duration) {
	q.Flush(d)
	q.stopped.Store(true)
	q.Flush(d)
}

// enqueue adds a line unless the queue is full, and starts the writing goroutine if necessary. If l
// is nil, it only starts the goroutine, which then refreshes the cached level.
func (q *Queue) enqueue(l *logLine) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case l == nil:
	case len(q.mu.lines) == maxQueuedLines:
		q.mu.dropped++
	default:
		q.mu.lines = append(q.mu.lines, *l)
	}
	if q.mu.idle == nil {
		q.mu.idle = make(chan struct{})
		go q.writeLines(q.mu.idle)
	}
}

// writeLines is the queue's goroutine. It passes lines to the handler, and ends when the queue is
// empty.
func (q *Queue) writeLines(idle chan struct{}) {
	defer close(idle)
	q.refreshLevel()
	for {
		q.mu.Lock()
		lines, dropped := q.mu.lines, q.mu.dropped
		q.mu.lines, q.mu.dropped = nil, 0
		if len(lines) == 0 && dropped == 0 {
			q.mu.idle = nil
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		for _, l := range lines {
			if q.stopped.Load() {
				break
			}
			if to := l.handler(); to.Enabled(l.ctx, l.record.Level) {
				_ = to.Handle(l.ctx, l.record) // log/slog ignores this error too.
			}
		}
		if dropped > 0 && !q.stopped.Load() {
			slog.New(q.handler).Warn("the logger was too slow, and lines were dropped", "lines", dropped)
		}
	}
}

// queueHandler is the slog.Handler that puts lines into a Queue. Its field handler returns the
// program's handler with the same attributes and groups. Only the queue's goroutine calls that
// function.
type queueHandler struct {
	queue   *Queue
	handler func() slog.Handler
}

// Enabled decides without calling the program's handler. Below INFO it uses the cached level, which
// is refreshed at most once a second. Lines of INFO and above are filtered when they are written.
func (h queueHandler) Enabled(_ context.Context, level slog.Level) bool {
	if level >= slog.LevelInfo {
		return true
	}
	now := time.Now().UnixNano()
	next := h.queue.nextLevelCheck.Load()
	if now >= next && h.queue.nextLevelCheck.CompareAndSwap(next, now+int64(levelCheckInterval)) {
		h.queue.enqueue(nil)
	}
	return h.queue.debugEnabled.Load()
}

func (h queueHandler) Handle(ctx context.Context, r slog.Record) error {
	h.queue.enqueue(&logLine{ctx, h.handler, r.Clone()})
	return nil
}

func (h queueHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return queueHandler{h.queue, sync.OnceValue(func() slog.Handler { return h.handler().WithAttrs(attrs) })}
}

func (h queueHandler) WithGroup(name string) slog.Handler {
	return queueHandler{h.queue, sync.OnceValue(func() slog.Handler { return h.handler().WithGroup(name) })}
}

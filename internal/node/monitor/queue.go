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
	queueLines = 1000
	levelEvery = time.Second
)

// Queue passes lines to the program's handler in a goroutine of its own, so that whoever writes a line never waits for the
// program's code. A handler may hang: it may write to a disk or a network that does not answer. Leases must be kept all the same,
// and contexts must end in time.
//
// It holds 1,000 lines at most. What comes while it is full is dropped, and a line tells how much that was. The goroutine lives
// only while there are lines, and [Queue.Flush] waits for it.
type Queue struct {
	to        slog.Handler
	debug     atomic.Bool  // the handler takes lines below INFO
	debugAsks atomic.Int64 // UnixNano from which on it may be asked again
	stopped   atomic.Bool  // the handler is not called any more

	mu struct {
		sync.Mutex
		lines   []line
		dropped int
		idle    chan struct{} // closed when the goroutine ends; nil = there is none
	}
}

type line struct {
	ctx    context.Context
	to     func() slog.Handler
	record slog.Record
}

// NewLogger returns the logger that a Node or a dialled Client uses in the place of the program's log, and the queue between the two.
// The logger limits repeated lines; see notice.Limit.
func NewLogger(log *slog.Logger) (*Queue, *slog.Logger) {
	q, log := newQueue(log)
	return q, notice.NewLimit(log)
}

func newQueue(log *slog.Logger) (*Queue, *slog.Logger) {
	q := &Queue{to: log.Handler()}
	if q.to == slog.DiscardHandler {
		return q, log // no line needs a queue to get lost
	}
	q.ask()
	return q, slog.New(queued{q, func() slog.Handler { return q.to }})
}

// ask asks the handler whether it takes lines below INFO.
func (q *Queue) ask() {
	if q.stopped.Load() {
		return
	}
	q.debug.Store(q.to.Enabled(context.Background(), slog.LevelDebug))
	q.debugAsks.Store(time.Now().Add(levelEvery).UnixNano())
}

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

// Stop waits up to d for all lines to be written, and drops those that are left or come later. Then it
// waits up to d again for a call of the handler that has begun.
func (q *Queue) Stop(d time.Duration) {
	q.Flush(d)
	q.stopped.Store(true)
	q.Flush(d)
}

// put adds a line, unless the queue is full. Without a line it only has the handler asked for its level.
func (q *Queue) put(l *line) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case l == nil:
	case len(q.mu.lines) == queueLines:
		q.mu.dropped++
	default:
		q.mu.lines = append(q.mu.lines, *l)
	}
	if q.mu.idle == nil {
		q.mu.idle = make(chan struct{})
		go q.write(q.mu.idle)
	}
}

// write is the goroutine. It ends when nothing is left to be written.
func (q *Queue) write(idle chan struct{}) {
	defer close(idle)
	q.ask()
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
			if to := l.to(); to.Enabled(l.ctx, l.record.Level) {
				_ = to.Handle(l.ctx, l.record) // as log/slog does
			}
		}
		if dropped > 0 && !q.stopped.Load() {
			slog.New(q.to).Warn("the logger was too slow, and lines were dropped", "lines", dropped)
		}
	}
}

// queued is the handler that fills a queue. to gives the program's handler with the attributes and groups of this one; only the
// queue's goroutine calls it.
type queued struct {
	q  *Queue
	to func() slog.Handler
}

// Enabled answers without the program's handler, which is asked for its level once in a second at most. What is at least INFO is
// judged when it is written.
func (h queued) Enabled(_ context.Context, level slog.Level) bool {
	if level >= slog.LevelInfo {
		return true
	}
	now := time.Now().UnixNano()
	if next := h.q.debugAsks.Load(); now >= next && h.q.debugAsks.CompareAndSwap(next, now+int64(levelEvery)) {
		h.q.put(nil)
	}
	return h.q.debug.Load()
}

func (h queued) Handle(ctx context.Context, r slog.Record) error {
	h.q.put(&line{ctx, h.to, r.Clone()})
	return nil
}

func (h queued) WithAttrs(attrs []slog.Attr) slog.Handler {
	return queued{h.q, sync.OnceValue(func() slog.Handler { return h.to().WithAttrs(attrs) })}
}

func (h queued) WithGroup(name string) slog.Handler {
	return queued{h.q, sync.OnceValue(func() slog.Handler { return h.to().WithGroup(name) })}
}

package notice

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// latestSubjects bounds the subjects of which a Latest remembers a line.
const latestSubjects = 100

// Latest logs changes of state at the level INFO, so that the last line about each subject becomes
// true. A few lines pass at once, and further ones go through the logger's [Limit]. If that drops
// the newest line of a subject, Latest keeps it for [Latest.Flush]. The zero value is ready to use.
//
// Latest logs with its mutex held, which keeps the lines in order. So the logger must not block.
type Latest struct {
	mu       sync.Mutex
	budget   Budget
	dropped  map[string]slog.Record // by subject
	flushing bool                   // a caller of Log has been told to call Flush
}

// Log logs a line about subject. If it returns true, the caller must call Flush from time to time,
// until that returns false.
func (l *Latest) Log(log *slog.Logger, subject, message string, attrs ...any) (flush bool) {
	r := slog.NewRecord(time.Now(), slog.LevelInfo, message, 0)
	r.Add(attrs...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.logLocked(log, subject, r)
	flush = len(l.dropped) > 0 && !l.flushing
	l.flushing = l.flushing || flush
	return flush
}

// Flush logs the lines that were dropped, with their own times, as far as the limits allow. It
// reports whether lines are left.
func (l *Latest) Flush(log *slog.Logger) (more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, subject := range slices.Sorted(maps.Keys(l.dropped)) {
		l.logLocked(log, subject, l.dropped[subject])
	}
	l.flushing = len(l.dropped) > 0
	return l.flushing
}

func (l *Latest) logLocked(log *slog.Logger, subject string, r slog.Record) {
	delete(l.dropped, subject)
	if limit, ok := log.Handler().(*Limit); ok && !l.budget.Take(time.Now()) {
		suppressed, pass := limit.recent.admit(&r, time.Now())
		if !pass {
			l.keep(subject, r)
			return
		}
		r = addSuppressed(r, suppressed)
	}
	if h := Unlimited(log).Handler(); h.Enabled(context.Background(), r.Level) {
		_ = h.Handle(context.Background(), r) // log/slog ignores this error too
	}
}

func (l *Latest) keep(subject string, r slog.Record) {
	if l.dropped == nil {
		l.dropped = make(map[string]slog.Record)
	}
	if len(l.dropped) < latestSubjects {
		l.dropped[subject] = r
	}
}

package notice

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	limitInterval = time.Minute
	// limitSubjects is how many lines with the same message are logged per limitInterval, if they
	// are about different members, paths or sessions.
	limitSubjects = 10
)

// Limit is a slog.Handler that passes the same line on at most once a minute. It adds the attribute
// "suppressed" with the number of lines that it dropped before. Two lines are the same if their
// level, message and string attributes are equal; errors, numbers and times do not identify what a
// line is about. Lines below INFO always pass, because only users who want everything see them.
type Limit struct {
	next   slog.Handler
	recent *recentMessages // shared with the handlers from WithAttrs and WithGroup
}

// recentMessages records which log lines were passed on lately. Messages are constants of this
// program, so the map stays small.
type recentMessages struct {
	mu       sync.Mutex
	messages map[string]*messageRecord
}

// messageRecord counts the log lines with one level and message in the current limitInterval.
type messageRecord struct {
	until      time.Time // end of the interval
	subjects   []string  // string attributes of the lines that passed; at most limitSubjects
	suppressed int
}

// NewLimit returns a logger that writes to log through a Limit.
func NewLimit(log *slog.Logger) *slog.Logger {
	return slog.New(&Limit{log.Handler(), &recentMessages{messages: make(map[string]*messageRecord)}})
}

// Unlimited returns the logger behind a NewLimit, with the attributes that were added since. It is
// for callers that limit their lines themselves.
func Unlimited(log *slog.Logger) *slog.Logger {
	if l, ok := log.Handler().(*Limit); ok {
		return slog.New(l.next)
	}
	return log
}

// Enabled, WithAttrs and WithGroup delegate to the wrapped handler.
func (l *Limit) Enabled(ctx context.Context, level slog.Level) bool {
	return l.next.Enabled(ctx, level)
}
func (l *Limit) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &Limit{l.next.WithAttrs(attrs), l.recent}
}
func (l *Limit) WithGroup(name string) slog.Handler { return &Limit{l.next.WithGroup(name), l.recent} }

// Handle passes r on, unless the same line was logged within the last minute.
func (l *Limit) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		now := r.Time
		if now.IsZero() {
			now = time.Now()
		}
		suppressed, pass := l.recent.admit(&r, now)
		if !pass {
			return nil
		}
		r = addSuppressed(r, suppressed)
	}
	return l.next.Handle(ctx, r) // without the mutex: the handler is user code
}

// addSuppressed returns r with the number of lines that were dropped before it, if there were any.
func addSuppressed(r slog.Record, suppressed int) slog.Record {
	if suppressed > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int("suppressed", suppressed))
	}
	return r
}

// admit reports whether r may be logged, and how many dropped lines it should report.
func (s *recentMessages) admit(r *slog.Record, now time.Time) (suppressed int, ok bool) {
	var subject strings.Builder
	r.Attrs(func(a slog.Attr) bool {
		if a.Value.Kind() == slog.KindString {
			subject.WriteString(a.Key + "=" + a.Value.String() + "\x00")
		}
		return true
	})
	key := r.Level.String() + " " + r.Message
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.messages[key]
	if m == nil {
		m = &messageRecord{}
		s.messages[key] = m
	}
	if !now.Before(m.until) {
		suppressed = m.suppressed
		*m = messageRecord{until: now.Add(limitInterval)}
	}
	if len(m.subjects) == limitSubjects || slices.Contains(m.subjects, subject.String()) {
		m.suppressed++
		return 0, false
	}
	m.subjects = append(m.subjects, subject.String())
	return suppressed, true
}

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
	limitEvery = time.Minute
	// limitSubjects is how many lines of one message pass in that time if they are about different members, paths or sessions.
	limitSubjects = 10
)

// Limit is a handler that passes one message on once a minute, and adds "suppressed" with the number of those that it kept back
// before. Two lines are the same if level, message and all attributes that are text are: errors, numbers and times say how it
// went, not what it is about. What is below INFO passes always, as it is seen only by those who want everything.
type Limit struct {
	to    slog.Handler
	spoke *spoken // shared by all that are derived from one
}

// spoken is what was passed on lately. Messages are constants of this program, so there are only so many.
type spoken struct {
	mu       sync.Mutex
	messages map[string]*message
}

type message struct {
	until      time.Time
	subjects   []string // at most limitSubjects
	suppressed int
}

// NewLimit gives a logger that passes to log what is not said too often.
func NewLimit(log *slog.Logger) *slog.Logger {
	return slog.New(&Limit{log.Handler(), &spoken{messages: make(map[string]*message)}})
}

// Unlimited gives the logger behind a NewLimit, with the attributes that were added since, for those who limit themselves.
func Unlimited(log *slog.Logger) *slog.Logger {
	if l, ok := log.Handler().(*Limit); ok {
		return slog.New(l.to)
	}
	return log
}

// Enabled, WithAttrs and WithGroup are those of the handler behind it.
func (l *Limit) Enabled(ctx context.Context, level slog.Level) bool { return l.to.Enabled(ctx, level) }
func (l *Limit) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &Limit{l.to.WithAttrs(attrs), l.spoke}
}
func (l *Limit) WithGroup(name string) slog.Handler { return &Limit{l.to.WithGroup(name), l.spoke} }

// Handle passes r on unless it was said lately.
func (l *Limit) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		suppressed, pass := l.spoke.pass(&r)
		if !pass {
			return nil
		}
		if suppressed > 0 {
			r = r.Clone()
			r.AddAttrs(slog.Int("suppressed", suppressed))
		}
	}
	return l.to.Handle(ctx, r) // without mu: it is the user's
}

func (s *spoken) pass(r *slog.Record) (suppressed int, ok bool) {
	now := r.Time
	if now.IsZero() {
		now = time.Now()
	}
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
		m = &message{}
		s.messages[key] = m
	}
	if !now.Before(m.until) {
		suppressed = m.suppressed
		*m = message{until: now.Add(limitEvery)}
	}
	if len(m.subjects) == limitSubjects || slices.Contains(m.subjects, subject.String()) {
		m.suppressed++
		return 0, false
	}
	m.subjects = append(m.subjects, subject.String())
	return suppressed, true
}

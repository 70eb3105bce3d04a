package chubbycaddy

import (
	"context"
	"log/slog"
	"slices"
	"sync"
)

// logTargets has the log handler of each Caddy configuration that uses the cell's client. The
// client logs to the newest handler, because it outlives the configuration that opened it and that
// configuration's log files.
type logTargets struct {
	mu      sync.Mutex
	targets []logTarget // the newest target is the last
}

type logTarget struct {
	owner   *Storage
	handler slog.Handler
}

// addTarget makes h, the handler of s, receive all further log records.
func (j *logTargets) addTarget(s *Storage, h slog.Handler) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.targets = append(j.targetsWithout(s), logTarget{s, h})
}

// removeTarget removes the handler of s, unless it is the only one. That handler stays for the
// records that the client logs while it closes.
func (j *logTargets) removeTarget(s *Storage) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if rest := j.targetsWithout(s); len(rest) > 0 {
		j.targets = rest
	}
}

func (j *logTargets) targetsWithout(s *Storage) []logTarget {
	return slices.DeleteFunc(slices.Clone(j.targets), func(u logTarget) bool { return u.owner == s })
}

func (j *logTargets) newestHandler() slog.Handler {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.targets[len(j.targets)-1].handler
}

// forwardingHandler is a slog.Handler that passes records to the newest log target, with the
// attributes and groups that were added by WithAttrs and WithGroup.
type forwardingHandler struct {
	*logTargets
	wrappers []func(slog.Handler) slog.Handler
}

func (f forwardingHandler) buildHandler() slog.Handler {
	h := f.newestHandler()
	for _, wrap := range f.wrappers {
		h = wrap(h)
	}
	return h
}

func (f forwardingHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return f.newestHandler().Enabled(ctx, l)
}

func (f forwardingHandler) Handle(ctx context.Context, r slog.Record) error {
	return f.buildHandler().Handle(ctx, r)
}

func (f forwardingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return f.withWrapper(func(h slog.Handler) slog.Handler { return h.WithAttrs(attrs) })
}

func (f forwardingHandler) WithGroup(name string) slog.Handler {
	return f.withWrapper(func(h slog.Handler) slog.Handler { return h.WithGroup(name) })
}

func (f forwardingHandler) withWrapper(wrap func(slog.Handler) slog.Handler) slog.Handler {
	return forwardingHandler{f.logTargets, append(slices.Clip(f.wrappers), wrap)}
}

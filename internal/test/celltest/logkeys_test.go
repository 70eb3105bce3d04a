package celltest

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// reservedKeyChecker is a log handler that fails the test if an attribute has one of slog's own keys.
type reservedKeyChecker struct{ t *testing.T }

func (h reservedKeyChecker) Enabled(context.Context, slog.Level) bool { return true }
func (h reservedKeyChecker) WithGroup(string) slog.Handler            { return h }

func (h reservedKeyChecker) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		switch a.Key {
		case slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey:
			h.t.Errorf("the attribute %v has a reserved key", a)
		}
	}
	return h
}

func (h reservedKeyChecker) Handle(_ context.Context, r slog.Record) error {
	h.WithAttrs(slices.Collect(r.Attrs))
	return nil
}

// A cell that starts and then loses a member logs no attribute with one of slog's own keys.
func TestLogAvoidsReservedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Logger = slog.New(reservedKeyChecker{t}) })
		time.Sleep(3 * time.Second)
		cell.Crash(cell.Index(cell.Leader()))
		time.Sleep(5 * time.Second)
	})
}

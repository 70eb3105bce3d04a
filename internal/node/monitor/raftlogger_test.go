package monitor

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// Raft's attributes never have one of slog's own keys.
func TestRaftLoggerRenamesReservedKeys(t *testing.T) {
	for _, key := range []string{slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey} {
		var out strings.Builder
		RaftLogger(slog.New(slog.NewTextHandler(&out, nil))).With(key, 1).Warn("trouble", "id", key, key, 2)
		if want := fmt.Sprintf(" raft_%s=1 id=%[1]s raft_%[1]s=2\n", key); !strings.HasSuffix(out.String(), want) {
			t.Errorf("got %q, want it to end with %q", out.String(), want)
		}
	}
}

// A snapshot that was not needed is no warning, but a snapshot that failed is.
func TestRaftLoggerHidesUnneededSnapshot(t *testing.T) {
	for err, want := range map[error]string{raft.ErrNothingNewToSnapshot: "level=DEBUG", io.ErrShortWrite: "level=WARN"} {
		var out strings.Builder
		log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))
		RaftLogger(log).Error("failed to take snapshot", "error", err)
		if !strings.Contains(out.String(), want) {
			t.Errorf("got %q, want %s", out.String(), want)
		}
	}
}

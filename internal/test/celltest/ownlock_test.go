package celltest

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A client logs one warning when its session waits for a lock that the same session already holds.
func TestWaitForOwnLockIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		cell := chubbytest.NewCell(t, 1)
		client := cell.DialWith(func(o *chubby.DialOptions) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		noErr(t, errOf(cell.Leader().Lock(t.Context(), "/foreign")))
		noErr(t, client.WithLock(t.Context(), "/own", func(ctx context.Context, _ *chubby.Lock) error {
			// Waiting for another session's lock, or for the own lock a second time, adds no warning.
			for _, path := range []string{"/own", "/foreign", "/own"} {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
				_, err := client.Lock(ctx, path)
				cancel()
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("%s: %v", path, err)
				}
			}
			return nil
		}))
		noErr(t, client.Close())
		const want = `level=WARN msg="a session waits for a lock that it holds itself" path=/own`
		if text := log.String(); !strings.Contains(text, want) || strings.Count(text, "holds itself") != 1 {
			t.Errorf("the log has:\n%s", text)
		}
	})
}

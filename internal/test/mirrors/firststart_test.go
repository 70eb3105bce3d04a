package mirrors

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
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A normal first start without Join logs no error, and a call that times out meanwhile says "no leader" once.
func TestFirstStartWithoutJoinLogsNoError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		node, err := chubby.Open(chubby.Options{
			ID: "a", Listen: "a:1", Network: memnet.New().Host("a"), Mirror: chubbytest.NewMirror(),
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		if _, err := node.Get(ctx, "/key"); !errors.Is(err, chubby.ErrNoLeader) || strings.Count(err.Error(), "no leader") != 1 {
			t.Errorf("got %v, want ErrNoLeader, once", err)
		}
		err = node.RunLeader(t.Context(), "/leader", nil, func(context.Context, *chubby.Leadership) error { return nil })
		if err := errors.Join(err, node.Close()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		start, _, _ := strings.Cut(log.String(), "msg=leading")
		if !strings.Contains(start, "waiting to lead") || strings.Contains(start, "err=") || strings.Contains(start, "level=WARN") {
			t.Errorf("want \"waiting to lead\", and no error or warning, in:\n%s", start)
		}
	})
}

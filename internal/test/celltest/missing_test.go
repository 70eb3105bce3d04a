package celltest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// wantMissing makes calls that end for want of a cell leader, and wants each of them to say what is missing.
func wantMissing(t *testing.T, n *chubby.Node, parts ...string) {
	t.Helper()
	for name, call := range map[string]func(context.Context) error{
		"WaitReady": n.WaitReady,
		"Lock":      func(ctx context.Context) error { _, err := n.Lock(ctx, "/l"); return err },
		"Set":       func(ctx context.Context) error { _, err := n.Set(ctx, "/f", nil); return err },
		"Get":       func(ctx context.Context) error { _, err := n.Get(ctx, "/f"); return err },
		"Campaign":  func(ctx context.Context) error { _, err := n.Campaign(ctx, "/e", nil); return err },
		"Session":   func(ctx context.Context) error { _, err := n.Session(ctx); return err },
		"AddVoter":  func(ctx context.Context) error { return n.AddVoter(ctx, "d", "d:1") },
	} {
		err := call(within(t, 10*time.Second))
		if !errors.Is(err, chubby.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v, want ErrNoLeader and the error of ctx", name, err)
			continue
		}
		for _, part := range parts {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("%s: %v, which does not say %q", name, err, part)
			}
		}
	}
}

// A call on a node that is not ready says what the node waits for, as WaitReady does.
func TestCallsSayWhoIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, err := chubby.Open(chubby.Options{
			ID: "a", Listen: "a:1", Peers: map[string]string{"a": "a:1", "b": "b:1", "c": "c:1"}, Network: memnet.New().Host("a"),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		wantMissing(t, n, "all of Peers must be up once", "peer b at b:1", "peer c at c:1")
	})
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		cell.Stop(1)
		cell.Stop(2)
		time.Sleep(time.Minute)
		wantMissing(t, cell.Node(0), "n1 cannot be reached", "n2 cannot be reached")
		cell.Restart(1)
		cell.Restart(2)
	})
}

package join

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// withOtherFamily is a network whose lookups leave out the node "old" and a dead address.
type withOtherFamily struct{ network }

func (withOtherFamily) ResolveBothFamilies(_ context.Context, addr string) []string {
	return []string{addr, "old:1", "dead:1"}
}

// A node asks to join a cell in the other IP family, and bootstraps only after that cell has lost its leader.
func TestCellInOtherFamilyPreventsBootstrapWhileItHasLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := new(testNetwork)
		old := w.open(t, Config{ID: "old"})
		old.cellID, old.lead = wire.CellID{1}, old.serverID()
		n := w.open(t, Config{ID: "a", Join: []string{"a:1"}, Settings: leadership.Settings{Expect: 1}})
		n.net, n.Joiner.mu.callers = withOtherFamily{n}, make(map[string]caller)
		if err := n.Enter(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * maxNameAge)
		if asked := slices.Contains(old.ops(), wire.MemberAdd); n.isRunning() || !asked {
			t.Fatalf("it runs: %v, and has asked to join: %v", n.isRunning(), asked)
		}
		old.mu.Lock()
		old.lead = ""
		old.mu.Unlock()
		time.Sleep(maxNameAge + 2*IntervalMax)
		if !n.isRunning() {
			t.Errorf("it still waits: %v", n.NotJoinedReason())
		}
	})
}

package chubby_test

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby"
)

// A node, and a remote client without any rights, report the epoch of the cell that they are in now.
func TestEpochFollowsCellAndNeedsNoRights(t *testing.T) {
	withReplaceableCell(t, func(t *testing.T, cell replaceableCell) {
		names := chubby.ACLNames{Read: "replicas", Write: "replicas", ChangeACL: "replicas"}
		if _, err := cell.Node(0).SetACL(cell.ctx, "/", names); err != nil {
			t.Fatal(err)
		}
		cell.set("/acl/replicas", "n0\nn1\nn2")
		remote := cell.Dial()
		if _, err := remote.Stat(cell.ctx, "/"); !errors.Is(err, chubby.ErrPermission) {
			t.Fatalf("Stat of the root: got %v, want ErrPermission", err)
		}
		check := func() uint64 {
			want := cell.Node(0).Status().Epoch
			for name, c := range map[string]*chubby.Client{"node": cell.Node(1).Client, "remote client": remote} {
				if got, err := c.Epoch(cell.ctx); got != want || err != nil {
					t.Errorf("%s: got %d, %v; want %d", name, got, err, want)
				}
			}
			return want
		}
		old := check()
		cell.replace()
		cell.Heal()
		if got := check(); got <= old {
			t.Errorf("the new cell has the epoch %d, want more than %d", got, old)
		}
	})
}

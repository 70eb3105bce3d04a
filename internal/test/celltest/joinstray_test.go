package celltest

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A new node is given the addresses of a cell, one of which has passed to a node of another cell with the same name. It joins
// neither and says which they are; when the stranger has gone it joins the one that is left.
func TestJoinWithStrayAddress(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		var net *memnet.Host
		cell.DialWith(func(o *chubby.DialOptions) { net = o.Network.(*memnet.Host) })
		mustSet(t, cell.Node(0), "/color", "green")
		cell.Stop(2)
		blue := openNode(t, chubby.Options{ID: "x", Cell: "test", Listen: "n2:1", Network: net.At("n2")})
		mustSet(t, blue, "/color", "blue")

		n := openNode(t, chubby.Options{ID: "new", Cell: "test", Listen: "new:1", Join: []string{"n2:1", "n0:1", "n1:1"}, Network: net.At("new")})
		err := n.WaitReady(within(t, time.Minute))
		if !errors.Is(err, chubby.ErrWrongCell) || !strings.Contains(err.Error(), "n0:1, n1:1 is in cell") || !strings.Contains(err.Error(), "n2:1 is in cell") {
			t.Errorf("addresses of two cells: %v", err)
		}
		if err := blue.Close(); err != nil {
			t.Fatal(err)
		}
		wantGet(t, n, "/color", "green")
		cell.Restart(2)
	})
}

// A node that was removed comes back with another disk and its old Peers, as a new member.
func TestRemovedComesBackWithPeers(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Node(0), "/x", "1")
		if err := cell.Node(0).RemoveMember(within(t, time.Minute), "n2"); err != nil {
			t.Fatal(err)
		}
		cell.Wipe(2, false)
		cell.Restart(2)
		wantVoters(t, cell.Node(0), "n0", "n1", "n2")
		wantGet(t, cell.Node(2), "/x", "1")
	})
}

package leadership

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// The Raft leader does not record a member's new address if another disk with that ID responds there.
func TestAddressOfOtherDiskIsRefused(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		b.emptyDisks.Store("moved:1", raft.ServerID("n1.y"))
		_, err := lead.term.Load().Serve(t.Context(), &wire.MemberCall{
			Op: wire.MemberAnnounce, Cell: lead.CellID(), ID: "n1", Server: "n1.x", Addr: "moved:1",
		})
		if m, _ := FindServer(lead.latestConfiguration(), "n1.x"); !errors.Is(err, fault.ErrWrongCell) || m.Address != "n1.x" {
			t.Errorf("got %v and the address %s, want ErrWrongCell and the old address", err, m.Address)
		}
	})
}

// If two empty disks with one ID ask to join at the same time, the Raft leader admits only one.
func TestOtherDiskIsRefusedWhenBothJoin(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		term, results := lead.term.Load(), make(chan error, 2)
		if err := term.changer.acquireSlot(t.Context(), "a test"); err != nil {
			t.Fatal(err)
		}
		for addr, server := range map[string]raft.ServerID{"a:1": "n3.a", "b:1": "n3.b"} {
			b.emptyDisks.Store(addr, server)
			go func() {
				_, err := term.Serve(t.Context(), &wire.MemberCall{
					Op: wire.MemberAdd, ID: transport.NodeID(server), Server: string(server), Addr: addr,
				})
				results <- err
			}()
		}
		synctest.Wait() // Both calls have found the ID unused.
		term.changer.releaseSlot()
		err := errors.Join(<-results, <-results)
		if got := lead.latestConfiguration().Servers; !errors.Is(err, fault.ErrWrongCell) || len(got) != 4 {
			t.Errorf("got %v and the members %v, want ErrWrongCell and four members", err, got)
		}
	})
}

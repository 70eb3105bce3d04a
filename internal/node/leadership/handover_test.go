package leadership

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// HandOver returns ErrUncertain and resumes proposals if raft does not respond to the transfer.
func TestHandoverTimesOutIfRaftHangs(t *testing.T) {
	inCell(t, 3, func(t *testing.T, b *bench, lead *testNode) {
		to := b.nodes[(slices.Index(b.nodes, lead)+1)%3]
		time.Sleep(time.Second) // The term writes its first entries.
		lead.inmem.Disconnect(to.inmem.LocalAddr())
		lead.lateFuture.Store(int64(5 * time.Second))
		if err := lead.term.Load().HandOver(t.Context(), to.Server, wire.RoomEnough); !errors.Is(err, fault.ErrUncertain) {
			t.Errorf("got %v, want ErrUncertain", err)
		}
		if !lead.Decide(t.Context(), &command.Command{Kind: command.KindBarrier}) {
			t.Error("the Raft leader commits nothing after the failed handover")
		}
	})
}

// HandOver sends its caller to the next Raft leader if the term ends during the wait for a successor.
func TestHandoverEndsWithItsTerm(t *testing.T) {
	inCell(t, 3, func(t *testing.T, _ *bench, lead *testNode) {
		lead.partition(true)
		if err := lead.term.Load().HandOver(t.Context(), "", wire.RoomEnough); !errors.Is(err, transport.ErrNotLeader) {
			t.Errorf("got %v, want ErrNotLeader", err)
		}
	})
}

package poornet

import (
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Two near members and a distant one form a cell, up to the round trip that the default options support.
func TestCellFormsWithOneDistantMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, roundTrip := range []time.Duration{260 * time.Millisecond, 300 * time.Millisecond} {
		runCase(t, roundTrip.String(), func(t *testing.T) {
			net := poorlink.New(1, roundTrip)
			net.SetRoundTrip("n0", "n1", lanRoundTrip)
			cell := startCell(t, net, 3, func(o *chubby.Options) {
				o.Secret = []byte("4f1c9a7be2d05638a1f7c3e9b8d20465") // Its handshake adds a round trip.
			})
			must(t, cell.Node(0).WaitReady(within(t, time.Minute)))
		})
	}
}

// TransferLeadership returns ErrConflict if the old Raft leader leads again before the caller has seen the
// successor.
func TestTransferReturnsIfOldLeaderWinsAgain(t *testing.T) {
	for name, to := range map[string]string{"named voter": "n1", "best voter": ""} {
		runCase(t, name, func(t *testing.T) {
			cell := newCell(t, 3)
			client := cell.dial("n0:1")
			cell.net.SetRoundTrip(clientHost, "n0", 250*time.Millisecond)
			ctx := within(t, time.Minute)
			result := make(chan error, 1)
			go func() { result <- client.TransferLeadership(ctx, to) }()
			for ctx.Err() == nil && cell.Node(0).Status().Role == chubby.RoleLeader {
				time.Sleep(10 * time.Millisecond)
			}
			must(t, cell.Node(0).TransferLeadership(ctx, "n0"))
			if err := <-result; !errors.Is(err, chubby.ErrConflict) {
				t.Errorf("got %v, want ErrConflict", err)
			}
		})
	}
}

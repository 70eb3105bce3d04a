package celltest

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// slowNames is a network whose DNS lookups take 5 s while slow is set.
type slowNames struct {
	chubby.Network
	slow *atomic.Bool
}

func (n slowNames) LookupHost(ctx context.Context, host string) (hook.Hosts, error) {
	if n.slow.Load() {
		pause(ctx, 5*time.Second)
	}
	return hook.Hosts{host}, ctx.Err()
}

// A follower that is cut off from the Raft leader completes a write through another node within 12
// s, even if every DNS lookup takes 5 s.
func TestRelayDoesNotWaitForSlowDNS(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	var slow atomic.Bool
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		// Let each member be the Raft leader once, so that every member has dialled its peers.
		for _, id := range []string{"n1", "n2", "n0"} {
			if err := cell.Leader().TransferLeadership(within(t, time.Minute), id); err != nil {
				t.Fatal(err)
			}
			mustSet(t, cell.Node(0), "/a", id)
		}
		time.Sleep(time.Minute) // let all cached DNS results expire
		slow.Store(true)
		cell.Cut(0, 2)
		cell.Cut(2, 0)
		if _, err := cell.Node(2).Set(within(t, 12*time.Second), "/a", nil); err != nil {
			t.Error(err)
		}
	}, func(o *chubby.Options) { o.Network = slowNames{o.Network, &slow} })
}

// When the Raft leader crashes during a network partition, the other members accept writes within 2
// s after the partition ends, even if DNS is slow.
func TestFailoverDoesNotWaitForSlowDNS(t *testing.T) {
	t.Parallel()
	var slow atomic.Bool
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		// Let each member be the Raft leader once, so that every member has dialled its peers.
		for _, id := range []string{"n0", "n1", "n2"} {
			if err := cell.Leader().TransferLeadership(within(t, time.Minute), id); err != nil {
				t.Fatal(err)
			}
			mustSet(t, cell.Node(0), "/a", id)
		}
		time.Sleep(time.Minute) // let all cached DNS results expire
		lead := cell.Index(cell.Leader())
		rest := others(3, lead)
		slow.Store(true)
		cell.Partition([]int{lead}, rest[:1], rest[1:])
		cell.Crash(lead)
		time.Sleep(2 * time.Second)
		cell.Heal()
		for _, i := range rest {
			if _, err := cell.Node(i).Set(within(t, 2*time.Second), "/a", nil); err != nil {
				t.Errorf("n%d: %v", i, err)
			}
		}
	}, func(o *chubby.Options) { o.Network = slowNames{o.Network, &slow} })
}

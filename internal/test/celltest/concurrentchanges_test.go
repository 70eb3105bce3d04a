package celltest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Concurrent RemoveMember and AddVoter calls on different members all succeed, even while a new
// node is being promoted to voter.
func TestConcurrentMembershipChangesAllSucceed(t *testing.T) {
	t.Parallel()
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		rest := others(5, lead)
		cell.Delay(5*time.Millisecond, 10*time.Millisecond)
		joined := cell.Node(cell.Add())
		if err := joined.WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		var changes sync.WaitGroup
		for i, caller := range []*chubby.Node{cell.Node(lead), cell.Node(rest[2])} {
			changes.Go(func() {
				if err := caller.RemoveMember(within(t, time.Minute), fmt.Sprint("n", rest[i])); err != nil {
					t.Error(err)
				}
			})
		}
		changes.Go(func() {
			if err := joined.AddVoter(within(t, time.Minute), "n5", "n5:1"); err != nil {
				t.Error(err)
			}
		})
		changes.Wait()
		wantVoters(t, cell.Node(lead), fmt.Sprint("n", lead), fmt.Sprint("n", rest[2]), fmt.Sprint("n", rest[3]), "n5")
	})
}

// RemoveMember, AddVoter and TransferLeadership wait for a pending membership change and then
// succeed, whether or not they are called on the Raft leader.
func TestMembershipChangeWaitsForPendingChange(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for name, change := range map[string]func(ctx context.Context, n *chubby.Node) error{
		"remove":   func(ctx context.Context, n *chubby.Node) error { return n.RemoveMember(ctx, "n4") },
		"vote":     func(ctx context.Context, n *chubby.Node) error { return n.AddVoter(ctx, "n4", "n4:1") },
		"transfer": func(ctx context.Context, n *chubby.Node) error { return n.TransferLeadership(ctx, "") },
	} {
		for _, onLeader := range []bool{true, false} {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				for range 2 {
					learner := cell.Node(cell.Add(func(o *chubby.Options) { o.Nonvoter = true }))
					if err := learner.WaitReady(within(t, time.Minute)); err != nil {
						t.Fatal(err)
					}
				}
				lead := cell.Leader()
				rest := others(3, cell.Index(lead))
				caller := cell.Node(4)
				if onLeader {
					caller = lead
				}
				for _, i := range rest {
					cell.StallDisk(i) // keeps the first membership change pending
				}
				first := make(chan error, 1)
				go func() { first <- lead.RemoveMember(context.Background(), "n3") }()
				time.Sleep(50 * time.Millisecond)
				const busy = 6 * time.Second // longer than the timeout of one request to the Raft leader
				time.AfterFunc(busy, func() {
					for _, i := range rest {
						cell.Resume(i)
					}
				})
				start := time.Now()
				if err := change(within(t, time.Minute), caller); err != nil {
					t.Errorf("%s, on the leader: %v: %v", name, onLeader, err)
				}
				wantBetween(t, name, time.Since(start), busy, busy+2*time.Second)
				if err := <-first; err != nil {
					t.Error(err)
				}
			})
		}
	}
}

package celltest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A cell keeps its quorum while an operator replaces all three machines one by one, waiting each
// time until the new node is ready and the cell reports HEALTHY.
func TestReplacingMachinesOneByOneKeepsQuorum(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, calm, func(o *chubby.Options) { o.AutoReplace = 12 * time.Second })
		cell.Leader()
		for i := range 3 {
			cell.Wipe(i, false)
			cell.Restart(i)
			fresh := cell.Node(i)
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			if err := fresh.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			votes := func() bool {
				members, err := fresh.Members(ctx)
				if err != nil {
					t.Fatal(err)
				}
				return slices.ContainsFunc(members, func(m chubby.Member) bool { return m.ID == fresh.Status().ID && m.Voter })
			}
			if !fresh.Status().Ready || !votes() {
				t.Fatalf("%s is ready: %v, and votes: %v", fresh.Status().ID, fresh.Status().Ready, votes())
			}
			for ctx.Err() == nil {
				if answers, err := fresh.Probe(ctx); err != nil {
					t.Fatal(err)
				} else if health.Evaluate(answers, health.View{Now: time.Now()}).OK() {
					break
				}
				time.Sleep(100 * time.Millisecond)
			}
			if _, err := fresh.Set(ctx, "/f", []byte{byte(i)}); err != nil {
				t.Fatalf("after the replacement of machine %d: %v", i, err)
			}
			cancel()
		}
	})
}

// After a node loses its disk, the health check does not call the cell healthy until the node's
// replacement has become a Raft voter.
func TestCellIsNotHealthyUntilReplacementVotes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.AutoReplace = 12 * time.Second })
		lead := cell.Leader()
		i := (cell.Index(lead) + 1) % 3
		id := cell.Node(i).Status().ID
		cell.Wipe(i, false)
		time.Sleep(5 * time.Second) // let the Raft leader notice that the member is unreachable
		cell.Restart(i)
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(17 * time.Millisecond) {
			answers, err := lead.Probe(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			report := health.Evaluate(answers, health.View{Now: time.Now()})
			if slices.ContainsFunc(lead.Status().Members, func(m chubby.Member) bool { return m.ID == id && m.Voter && m.LastContact < time.Second }) {
				return
			}
			if report.OK() {
				t.Fatalf("%v after its start %s has no vote, and the verdict is\n%s", time.Since(began), id, report.Text())
			}
		}
		t.Error("it has no vote after a minute")
	})
}

// A remote client's ReplaceMember waits for the replacement node to start, even across a Raft
// leader change.
func TestRemoteClientReplacesMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Dial()
		mustSet(t, cell.Node(0), "/x", "1")
		gone := others(3, cell.Index(cell.Leader()))[0]
		id := fmt.Sprint("n", gone)
		cell.Wipe(gone, false)
		time.Sleep(10 * time.Second)
		// The first call times out, and its error tells the operator to start the replacement node.
		began, first := time.Now(), time.Duration(0)
		err := c.ReplaceMember(within(t, 20*time.Second), id, func(string) {
			if first == 0 {
				first = time.Since(began)
			}
		})
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, chubby.ErrUncertain) || !strings.Contains(err.Error(), "start it with an empty directory") {
			t.Errorf("without a new node: %v", err)
		}
		if first == 0 || first > time.Second {
			t.Errorf("the first step was told after %v", first)
		}
		done := make(chan error, 1)
		go func() { done <- c.ReplaceMember(within(t, 5*time.Minute), id, nil) }()
		time.Sleep(5 * time.Second)
		if err := cell.Leader().TransferLeadership(within(t, time.Minute), ""); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		cell.Restart(gone)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		list, err := c.Members(within(t, time.Minute))
		if err != nil || len(list) != 3 {
			t.Errorf("%+v, %v", list, err)
		}
		for _, m := range list {
			if !m.Voter {
				t.Errorf("%s has no vote", m.ID)
			}
		}
		wantGet(t, cell.Node(gone), "/x", "1")
	})
}

// Concurrent ReplaceMember calls for the same lost member all succeed.
func TestConcurrentReplaceMemberCallsAllSucceed(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Leader()
		mustSet(t, lead, "/x", "1")
		gone := others(3, cell.Index(lead))[0]
		id := cell.Node(gone).Status().ID
		cell.Wipe(gone, false)
		cell.Restart(gone)
		errs := make(chan error)
		const people = 8
		for range people {
			go func() { errs <- lead.ReplaceMember(within(t, time.Minute), id, nil) }()
		}
		for range people {
			if err := <-errs; err != nil {
				t.Error(err)
			}
		}
	})
}

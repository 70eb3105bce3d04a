package celltest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A new leader that has not heard from everybody yet waits with its answer to RemoveMember, instead
// of refusing it.
func TestRemoveAfterLeaderChange(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Index(cell.Leader())
		next, late := others(3, old)[0], others(3, old)[1]
		for i := range 3 {
			if err := cell.Node(i).WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		cell.Cut(late, next)
		if err := cell.Node(old).TransferLeadership(within(t, time.Minute), fmt.Sprint("n", next)); err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(300*time.Millisecond, cell.Heal)
		if err := cell.Node(next).RemoveMember(within(t, time.Minute), fmt.Sprint("n", old)); err != nil {
			t.Error(err)
		}
		wantRemoved(t, cell.Node(old))
		wantMembers(t, "then", cell.Node(next), []string{fmt.Sprint("n", next), fmt.Sprint("n", late)})
	})
}

// How long a member has been silent is known of one that never answered this leader, too.
func TestSilenceUnderANewLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Index(cell.Leader())
		next, dead := others(3, old)[0], others(3, old)[1]
		cell.Crash(dead)
		if err := cell.Node(old).TransferLeadership(within(t, time.Minute), fmt.Sprint("n", next)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		list, err := cell.Node(old).Members(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for what, list := range map[string][]chubby.Member{"Members": list, "Status": cell.Node(next).Status().Members} {
			for _, m := range list {
				if silent := m.LastContact >= 4*time.Second; silent != (m.ID == fmt.Sprint("n", dead)) {
					t.Errorf("%s: %+v, and n%d is dead", what, m, dead)
				}
			}
		}
		cell.Restart(dead)
	})
}

// A member that was away while others were replaced does not know the candidate that could lead,
// and without its vote the cell would have no leader though a majority is up.
func TestVoteForAStranger(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ voters, away int }{{3, 1}, {5, 2}} {
		t.Run(fmt.Sprint(c.voters), func(t *testing.T) {
			inBubble(t, c.voters, func(t *testing.T, cell *chubbytest.Cell) {
				mustSet(t, cell.Node(0), "/x", "1")
				first := c.voters - c.away // of those that are away
				awayFrom(t, cell, c.voters-1)
				for i := first; i < c.voters; i++ {
					cell.Crash(i)
				}
				for i := range c.away { // one new member for each old one that goes; a last old one stays
					fresh := fmt.Sprint("n", cell.Add())
					if err := cell.Node(first-1).AddVoter(within(t, time.Minute), fresh, fresh+":1"); err != nil {
						t.Fatal(err)
					}
					if err := cell.Node(first-1).RemoveMember(within(t, time.Minute), fmt.Sprint("n", i)); err != nil {
						t.Fatal(err)
					}
					wantRemoved(t, cell.Node(i))
					cell.Stop(i)
				}
				mustSet(t, cell.Node(first-1), "/x", "2")
				cell.Crash(first - 1) // whom all knew
				for i := first; i < c.voters; i++ {
					cell.Restart(i)
				}
				wantGet(t, cell.Node(first), "/x", "2")
				mustSet(t, cell.Node(first), "/x", "3")
				cell.Restart(first - 1)
				wantGet(t, cell.Node(first-1), "/x", "3")
			})
		})
	}
}

// A leader that was cut off, replaced and removed learns it when it can reach one of the others,
// also if those have no leader at first.
func TestRemovedWhileCutOff(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		gone := cell.Index(cell.Leader())
		rest := others(3, gone)
		cell.Partition([]int{gone})
		if err := cell.Node(rest[0]).RemoveMember(within(t, time.Minute), fmt.Sprint("n", gone)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if err := cell.Node(gone).Err(); err != nil {
			t.Errorf("a node that nobody told anything: %v", err)
		}
		cell.Crash(rest[0])
		cell.Heal()
		time.Sleep(10 * time.Second)
		if err := cell.Node(gone).Err(); err != nil {
			t.Errorf("told by a node without a leader: %v", err)
		}
		cell.Restart(rest[0])
		select {
		case <-cell.Node(gone).Done():
		case <-time.After(15 * time.Second):
			t.Error("it does not notice")
		}
		if err := cell.Node(gone).Err(); !errors.Is(err, chubby.ErrRemoved) {
			t.Errorf("Err: %v", err)
		}
	})
}

// Nodes that listen on all interfaces say the same of where they are. A member must tell them apart
// all the same: else it votes for whoever asks while it has a leader, and for two of them in one
// term.
func TestSameAddress(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		i := cell.Index(leader)
		mustSet(t, leader, "/x", "1")
		term := leader.Status().Term
		cut := others(3, i)[0]
		cell.Cut(i, cut)
		cell.Cut(cut, i)
		for range 30 {
			time.Sleep(time.Second)
			mustSet(t, leader, "/x", "2")
		}
		if now := leader.Status().Term; now != term {
			t.Errorf("the term went from %d to %d: the third node voted although it had a leader", term, now)
		}
	}, func(o *chubby.Options) { o.Advertise = "[::]:1" })
}

// A leader is cut off with entries on their way. The others write snapshots at the start of the
// next term, which takes them a while, and many writes go on meanwhile. When the old leader comes
// back, it must catch up.
func TestDeposedLeaderAfterSlowSnapshot(t *testing.T) {
	t.Parallel()
	var slow atomic.Bool
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		old := cell.Leader()
		time.Sleep(5 * time.Second) // until its duties at the start of a term are done
		for i := range 20 {
			mustSet(t, old, fmt.Sprint("/before", i), "")
		}
		rest := others(3, cell.Index(old))
		cell.Partition([]int{cell.Index(old)}, rest)
		var lost sync.WaitGroup
		for i := range 8 {
			lost.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				defer cancel()
				_, _ = old.Set(ctx, fmt.Sprint("/lost", i), nil)
			})
			time.Sleep(time.Millisecond) // each in an entry of its own, as far as they may be
		}
		next, third := cell.Node(rest[0]), cell.Node(rest[1])
		for next.Status().Role != chubby.RoleLeader {
			next, third = third, next
			time.Sleep(time.Millisecond)
		}
		if err := next.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		slow.Store(true)
		snapshots := make(chan error, 2)
		for _, n := range []*chubby.Node{next, third} {
			go func() { snapshots <- n.Snapshot(t.Context()) }()
		}
		time.Sleep(time.Millisecond) // they have begun
		for i := range 400 {
			mustSet(t, next, fmt.Sprint("/new", i), "")
		}
		if err := errors.Join(<-snapshots, <-snapshots); err != nil {
			t.Fatal(err)
		}
		slow.Store(false)
		lost.Wait()
		if err := next.TransferLeadership(t.Context(), third.Status().ID); err != nil {
			t.Fatal(err)
		}
		cell.Delay(time.Millisecond, 2*time.Millisecond)
		cell.Heal()
		time.Sleep(10 * time.Second)
		if got, want := memberOf(old).Root().Index(), memberOf(next).Root().Index(); got != want {
			stats := memberOf(old).Raft().Stats()
			t.Errorf("10 s after it came back, the old leader has applied %d of %d entries; raft's log there ends at %s, its last snapshot at %s",
				got, want, stats["last_log_index"], stats["last_snapshot_index"])
		}
	}, func(o *chubby.Options) {
		o.MaxLogBytes = 128 << 10 // so that the writes during the snapshot fill the quarter that stays
		inner := o.Hooks.Storage
		o.Hooks.Storage = func(op string) error {
			if op == "snapshot" && slow.Load() {
				time.Sleep(2 * time.Second)
			}
			return inner(op)
		}
	})
}

package celltest

import (
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// These tests cover the entries that a survivor has stored, but does not know to be committed.

// loseCellAfter runs last on the Raft leader of n replicas, while only a bare quorum with n1 is
// reachable. All replicas from n2 on crash as soon as last returns, so n1 hears of no commit. Of five
// replicas, n0 survives too, without the last entries. check gets n1 in the next cell.
func loseCellAfter(t *testing.T, n int, last, check func(*testing.T, *chubby.Node)) {
	t.Helper()
	inBubble(t, n, func(t *testing.T, cell *chubbytest.Cell) {
		awaitAllReady(t, cell)
		lead := n - 1
		moveRaftLeader(t, cell, lead)
		mustSet(t, cell.Node(lead), "/key", "old")
		time.Sleep(2 * time.Second) // All replicas apply the log.
		victims := []int{0, 2}
		if n == 5 {
			victims = []int{2, 3, 4}
			cell.Partition([]int{0})
		}
		cell.Crash(victims[0])
		cell.Delay(5*time.Millisecond, 5*time.Millisecond)
		last(t, cell.Node(lead))
		cell.Partition([]int{0}, []int{1})
		for _, i := range victims[1:] {
			cell.Crash(i)
		}
		time.Sleep(time.Minute) // Nothing that the leader has sent may arrive when the network heals.
		cell.Heal()
		for _, i := range victims {
			cell.Restart(i)
		}
		awaitRejoins(t, cell.Node(1), 1)
		check(t, cell.Node(1))
	}, rejoining, calm, func(o *chubby.Options) { o.Expect = n })
}

// The next cell has an acknowledged write that a survivor has only stored, even if another survivor
// with a smaller ID has applied as much.
func TestNewCellHasWriteThatSurvivorOnlyStored(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, replicas := range []int{3, 5} {
		loseCellAfter(t, replicas, func(t *testing.T, leader *chubby.Node) {
			mustSet(t, leader, "/key", "new")
		}, func(t *testing.T, survivor *chubby.Node) {
			wantGet(t, survivor, "/key", "new")
		})
	}
}

// A release that may not have been committed does not shorten the LockDelay in the next cell.
func TestNewCellKeepsLockDelayAfterUncertainRelease(t *testing.T) {
	t.Parallel()
	loseCellAfter(t, 3, func(t *testing.T, leader *chubby.Node) {
		l := awaitLock(t, leader.Client, "/device", chubby.LockDelay(time.Minute))
		time.Sleep(2 * time.Second) // The survivor applies the grant.
		go l.Unlock(t.Context())
		time.Sleep(8 * time.Millisecond) // The entry has arrived, and its acknowledgement has not.
	}, func(t *testing.T, survivor *chubby.Node) {
		if got := delayedLocks(t, survivor.Client)["/device"]; got != time.Minute {
			t.Errorf("got the lock-delay %v, want 1m", got)
		}
	})
}

// A write that only a deposed Raft leader has stored, and that the next leader has refused, stays away
// if the deposed leader is the only survivor.
func TestNewCellLacksWriteThatWasRefused(t *testing.T) {
	t.Parallel()
	withRejoiningNode(t, func(t *testing.T, cell *chubbytest.Cell, deposed *chubby.Node) {
		lead := cell.Index(deposed)
		rest := others(3, lead)
		for _, i := range rest {
			cell.CutClients(i)
		}
		client := cell.Dial()
		defer cell.CrashClient(client)
		create := func(c *chubby.Client, value string) error {
			_, err := c.Create(within(t, time.Minute), "/winner", []byte(value), chubby.CreateOptions{})
			return err
		}
		if _, err := client.Set(within(t, time.Minute), "/key", nil); err != nil {
			t.Fatal(err)
		}
		cell.Heal()
		time.Sleep(time.Second)
		cell.Partition([]int{lead})
		refusal := make(chan error, 1)
		go func() { refusal <- create(client, "refused") }()
		if err := create(cell.Node(rest[0]).Client, "accepted"); err != nil {
			t.Fatal(err)
		}
		cell.CutClients(lead)
		if err := <-refusal; !errors.Is(err, chubby.ErrExists) {
			t.Fatalf("the second Create has returned %v, want ErrExists", err)
		}
		for _, i := range rest {
			cell.Crash(i)
		}
		time.Sleep(time.Minute) // No entry of the next leader may arrive when the network heals.
		cell.Heal()
		for _, i := range rest {
			cell.Restart(i)
		}
		awaitRejoins(t, deposed, 1)
		if e, err := deposed.Get(within(t, time.Minute), "/winner"); !errors.Is(err, chubby.ErrNotFound) {
			t.Errorf("got %q and %v, want ErrNotFound", e.Data, err)
		}
	}, func(o *chubby.Options) { o.HeartbeatTimeout = 200 * time.Millisecond })
}

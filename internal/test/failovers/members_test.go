package failovers

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func (c *testCell) wantMembers(client *chubby.Client, want int) {
	c.t.Helper()
	if members, err := client.Members(c.within(time.Minute)); err != nil || len(members) != want {
		c.t.Fatalf("got %v and %v, want %d members", members, err, want)
	}
}

// newPairUnderRepair returns a pair whose follower has died, just after a third node has got its vote.
func newPairUnderRepair(t *testing.T, autoReplace time.Duration) (c *flushingCell, survivor, third int) {
	c, survivor, dead := newPair(t, func(o *chubby.Options) { o.AutoReplace = autoReplace })
	c.Crash(dead)
	c.timeWrite(survivor)
	third = c.Add()
	if err := c.Node(survivor).AddVoter(c.within(time.Minute), "n2", "n2:1"); err != nil {
		t.Fatal(err)
	}
	return c, survivor, third
}

// Two of three nodes and the witness elect a Raft leader after the last one has lost power during a write.
func TestPairUnderRepairSurvivesPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, survivor, third := newPairUnderRepair(t, time.Hour)
		time.Sleep(10 * time.Second)
		c.SlowDisk(survivor, 20*time.Millisecond)
		c.SlowDisk(third, 20*time.Millisecond)
		_, _ = c.Node(survivor).Set(c.within(10*time.Millisecond), "/last", nil) // returns during the flush
		c.Crash(survivor)
		time.Sleep(5 * time.Second)
		c.Restart(survivor)
		if _, err := c.Node(third).Get(c.within(2*time.Minute), "/a"); err != nil {
			t.Errorf("the cell is down: %v", err)
		}
	})
}

// Once the dead node is removed, a write takes one flush again, and the new node can continue alone.
func TestRepairedPairFlushesInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flush = 40 * time.Millisecond
		c, survivor, third := newPairUnderRepair(t, 30*time.Second)
		time.Sleep(45 * time.Second)
		c.wantMembers(c.Node(third).Client, 2)
		c.SlowDisk(survivor, flush)
		c.SlowDisk(third, flush)
		if fastest := min(c.timeWrite(survivor), c.timeWrite(survivor), c.timeWrite(survivor)); fastest >= 2*flush {
			t.Errorf("a write takes %v, want one flush of %v", fastest, flush)
		}
		c.Crash(survivor)
		c.timeWrite(third)
	})
}

// repeatInBubbles runs play many times if slow tests are enabled, and otherwise twice.
func repeatInBubbles(t *testing.T, many int, play func(t *testing.T, run int)) {
	if !slow.Enabled() || testing.Short() {
		many = 2
	}
	for run := range many {
		synctest.Test(t, func(t *testing.T) { play(t, run) })
	}
}

// A remote client shrinks a cell from five members to three, also if it removes the member that it uses.
func TestRemoteClientRemovesItsOwnMember(t *testing.T) {
	repeatInBubbles(t, 20, func(t *testing.T, run int) {
		c := newTestCell(t, 5)
		client := c.Dial()
		time.Sleep(time.Second) // The client connects to further members.
		for i := range 2 {
			if err := client.RemoveMember(c.within(time.Minute), fmt.Sprint("n", (run+i)%5)); err != nil {
				t.Fatal(err)
			}
		}
		c.wantMembers(client, 3)
		time.Sleep(3 * time.Second) // The removed nodes stop.
	})
}

// A remote client does not retry AddVoter if the node has another secret.
func TestRemoteAddVoterFailsAtOnceForWrongSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secret := strings.Repeat("a1b2c3d4", 4)
		c := newTestCell(t, 3, func(o *chubby.Options) { o.Secret = []byte(secret) })
		c.Add(func(o *chubby.Options) { o.Secret = []byte(secret + "x") })
		client, ctx := c.DialWith(func(o *chubby.DialOptions) { o.Secret = []byte(secret) }), c.within(5*time.Second)
		got := fmt.Sprint(client.AddVoter(ctx, "n3", "n3:1"))
		if !strings.Contains(got, "another secret") || strings.Contains(got, "firewall") || ctx.Err() != nil {
			t.Errorf("got %s, want an error at once that blames only the secret", got)
		}
	})
}

// A node that joins a cell of slow disks causes no Raft election.
func TestSlowNewMemberDeposesNobody(t *testing.T) {
	const flush = 300 * time.Millisecond
	repeatInBubbles(t, 24, func(t *testing.T, _ int) {
		var isSlow atomic.Bool
		defer isSlow.Store(false)
		c := newTestCell(t, 3, func(o *chubby.Options) { // SlowDisk would come too late for the new node.
			next := o.Hooks.Storage
			o.Hooks.Storage = func(op string) error {
				if isSlow.Load() && op == "log" {
					time.Sleep(flush)
				} else if isSlow.Load() {
					time.Sleep(2 * flush)
				}
				return next(op)
			}
		})
		time.Sleep(time.Second + rand.N(time.Second))
		term := c.term(0)
		isSlow.Store(true)
		if err := c.Node(c.Add()).WaitReady(c.within(time.Minute)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		if got := c.term(0); got != term {
			t.Errorf("the term went from %d to %d", term, got)
		}
	})
}

// AddNonvoter does not succeed while the node's own request is only in the log of a Raft leader that is cut off.
func TestAddNonvoterWaitsForCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCell(t, 3)
		c.makeLeader(0)
		c.Partition([]int{1, 2})
		c.Add(func(o *chubby.Options) { o.Nonvoter, o.Join = true, []string{"n0:1"} })
		time.Sleep(50 * time.Millisecond)
		if err := c.Node(0).AddNonvoter(c.within(5*time.Second), "n3", "n3:1"); err == nil {
			t.Error("AddNonvoter has succeeded without a quorum")
		}
		c.wantMembers(c.Node(1).Client, 3)
	})
}

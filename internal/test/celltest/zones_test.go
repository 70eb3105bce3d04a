package celltest

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// zoneLayout has one letter per node: the name of the node's zone.
type zoneLayout string

func (z zoneLayout) zoneOf(id string) string {
	i, _ := strconv.Atoi(strings.TrimPrefix(id, "n")) // chubbytest names its nodes n0, n1, ...
	return string(z[i])
}

func (z zoneLayout) setZone(o *chubby.Options) { o.Zone = z.zoneOf(o.ID) }

// countVotes returns the number of voters in each zone, in the latest Raft configuration that n
// has.
func (z zoneLayout) countVotes(n *chubby.Node) map[string]int {
	votes := make(map[string]int)
	for _, m := range n.Status().Members {
		if m.Voter {
			votes[z.zoneOf(m.ID)]++
		}
	}
	return votes
}

// awaitVotes waits until each zone has the wanted number of voters.
func (z zoneLayout) awaitVotes(t *testing.T, cell *chubbytest.Cell, want map[string]int) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		got := z.countVotes(cell.Leader())
		if maps.Equal(got, want) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("votes by zone: got %v, want %v", got, want)
		}
	}
}

// A cell without disks spreads its Raft votes over three availability zones, so that the cell keeps
// its data when a whole zone loses power.
func TestCellSurvivesLossOfAnyZone(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		name  string
		zones zoneLayout
		votes map[string]int
		lost  string
	}{
		{"four replicas", "aabc", map[string]int{"a": 1, "b": 1, "c": 1}, "abc"},
		{"eight replicas", "aaaabbcc", map[string]int{"a": 3, "b": 2, "c": 2}, "a"},
	} {
		for _, lost := range c.lost {
			t.Run(fmt.Sprintf("%s without zone %c", c.name, lost), func(t *testing.T) {
				first := min(len(c.zones), 7)
				inBubble(t, first, func(t *testing.T, cell *chubbytest.Cell) {
					if _, err := cell.Leader().Set(within(t, time.Minute), "/kept", nil); err != nil {
						t.Fatal(err)
					}
					for range len(c.zones) - first {
						cell.Add()
					}
					c.zones.awaitVotes(t, cell, c.votes)
					for _, n := range cell.Nodes() { // including the nonvoters
						if err := n.WaitReady(within(t, time.Minute)); err != nil {
							t.Fatal(err)
						}
					}
					c.zones.awaitVotes(t, cell, c.votes)
					time.Sleep(time.Second) // let the last membership change commit
					var down []int
					for i, zone := range c.zones {
						if zone == lost {
							down = append(down, i)
						}
					}
					cell.Partition(down)
					for _, i := range down {
						cell.Crash(i)
					}
					if _, err := cell.Leader().Get(within(t, 10*time.Second), "/kept"); err != nil {
						t.Errorf("read after the loss of the zone: %v", err)
					}
				}, expectThree, c.zones.setZone)
			})
		}
	}
}

// When a Raft voter shuts down in a cell without disks, a non-voting replica in the same
// availability zone becomes a voter in its place.
func TestClosingVoterPassesVoteWithinZone(t *testing.T) {
	t.Parallel()
	const zones zoneLayout = "abca"
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		time.Sleep(5 * time.Second) // let the Raft leader learn the zones
		added := cell.Add()
		if err := cell.Node(added).WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		if hasVote(cell.Leader(), added) {
			t.Fatal("zone a has two of four votes")
		}
		cell.Stop(0)
		wantMembers(t, "when Close has returned", cell.Leader(), []string{"n1", "n2", "n3"})
	}, expectThree, zones.setZone)
}

// A cell whose nodes have disks reports each node's availability zone, but does not move votes to
// balance the zones.
func TestCellWithDisksDoesNotRebalanceVotesAcrossZones(t *testing.T) {
	t.Parallel()
	const zones zoneLayout = "aabc"
	inBubble(t, 4, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		time.Sleep(15 * time.Second)
		wantMembers(t, "with disks", cell.Leader(), []string{"n0", "n1", "n2", "n3"})
		if got := cell.Node(2).Status().Zone; got != "b" {
			t.Errorf("Status.Zone: got %q, want b", got)
		}
	}, zones.setZone, func(o *chubby.Options) { o.AutoReplace = 10 * time.Second })
}

// Two joining replicas that are due to become Raft voters do not both report ready until at least
// one has been promoted.
func TestReplicasJoiningTwoZonesGainVoteBeforeBothAreReady(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	// The cell limits the voters per zone, so that it survives the loss of any zone. One new
	// replica alone may not vote, but two in different zones raise the limit from one voter to two.
	const zones zoneLayout = "abcab"
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		time.Sleep(15 * time.Second) // let the first three replicas finish their probation after startup
		added := []int{cell.Add(), cell.Add()}
		for _, i := range added {
			if err := cell.Node(i).WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		if leader := cell.Leader(); !hasVote(leader, added[0]) && !hasVote(leader, added[1]) {
			t.Errorf("both are ready without a vote: %v", zones.countVotes(leader))
		}
	}, expectThree, zones.setZone)
}

// Spreading Raft votes over availability zones does not cost a cell its quorum when a rolling
// update puts every new replica in the same zone.
func TestRollingUpdateIntoOneZoneKeepsQuorum(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	// Five replicas vote at first. Zone a has all the votes that it may have, so the cell cannot
	// promote the new replicas. It must demote the dead voters instead.
	const zones zoneLayout = "abcab" + "aaa"
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Leader(), "/kept", "")
		for _, old := range []int{4, 3, 0} {
			// A longer deadline would let AutoReplace remove the dead voters.
			if err := cell.Node(cell.Add()).WaitReady(within(t, 15*time.Second)); err != nil {
				t.Fatal(err)
			}
			cell.Crash(old)
		}
		if _, err := cell.Node(2).Get(within(t, 10*time.Second), "/kept"); err != nil {
			t.Errorf("read after the update: %v", err)
		}
	}, expectThree, zones.setZone)
}

// After two of five voters crash, a new replica reports ready only once the cell can survive
// another crash, so that a rolling update does not continue too early.
func TestReplicaInFullZoneWaitsForDemotionOfDeadVoters(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	// The new replica stays a nonvoter, because its zone has all the votes that it may have. The
	// cell tolerates another crash only after it has demoted the dead voters, which shrinks the
	// quorum.
	const zones zoneLayout = "abcab" + "a"
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Leader(), "/kept", "")
		added := cell.Node(cell.Add())
		// The new replica's trial ends after 10 s. The Raft leader has noticed the crashes by then,
		// but demotes a voter only after 2 s.
		time.Sleep(9 * time.Second)
		leader := cell.Leader().Status().ID
		for _, pair := range [][]int{{3, 0}, {4, 1}} { // one follower each from zones a and b
			if fmt.Sprint("n", pair[0]) == leader {
				pair = pair[1:]
			}
			cell.Crash(pair[0])
		}
		if err := added.WaitReady(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		cell.Crash(2)
		if _, err := added.Get(within(t, 10*time.Second), "/kept"); err != nil {
			t.Errorf("read after the third crash: %v", err)
		}
	}, expectThree, zones.setZone)
}

// A cell that runs in one availability zone keeps its data when a rolling update adds two replicas
// in other zones, and both crash soon after they start.
func TestCrashingReplicasInNewZonesKeepQuorum(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	const zones zoneLayout = "aaaaa" + "bc"
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Leader(), "/kept", "")
		time.Sleep(15 * time.Second) // let the first replicas pass their trial
		for old := range 2 {
			if err := cell.Node(cell.Add()).WaitReady(within(t, time.Minute)); err != nil {
				t.Fatal(err)
			}
			cell.Stop(old)
		}
		// The new replicas are still on trial after this time. If zone a were cut to one vote
		// meanwhile, they would have two of the three votes.
		time.Sleep(5 * time.Second)
		cell.Crash(5)
		cell.Crash(6)
		if _, err := cell.Node(2).Get(within(t, 10*time.Second), "/kept"); err != nil {
			t.Errorf("read after the crashes: %v", err)
		}
	}, zones.setZone, func(o *chubby.Options) { o.Expect = 5 })
}

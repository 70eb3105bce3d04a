package sim

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// quietly simulates the scenario of the given kind in cells without other faults. It tries new
// seeds until the situation that the scenario provokes has occurred the given number of times.
func quietly(t *testing.T, kind Kind, times int) {
	t.Helper()
	quietlyUntil(t, kind, string(kind), times)
}

// quietlyUntil is quietly, but counts the given event. If kind is empty, the cells have no scenario.
func quietlyUntil(t *testing.T, kind Kind, event string, times int) {
	t.Helper()
	seen := 0
	for seed := uint64(1); seen < times && seed < 20; seed++ {
		r := &run{plan: NewPlan(seed, time.Second)}
		if kind == Takeover {
			r.plan = draw(seed, time.Second, true)
		} else if r.plan.Nodes != 3 { // the smallest cell that keeps a quorum without one node
			continue
		}
		r.plan.Faults, r.plan.Calm, r.plan.Trial.Kind = nil, 0, kind
		synctest.Test(t, r.simulate)
		for _, w := range r.judge(func(string, func(io.Writer) error) {}) {
			t.Error(w)
		}
		if t.Failed() {
			t.Fatalf("the plan was %v", r.plan)
		}
		seen += r.tally[event]
	}
	if seen < times {
		t.Errorf("its moment came %d times, want %d", seen, times)
	}
}

// Reads do not hang when a voter dies while another voter is being added, as long as the enlarged
// cell has a quorum.
func TestReadsFinishWhenVotersDieDuringPromotion(t *testing.T) { quietly(t, NewVoter, 3) }

// A cell keeps its data when an operator replaces its machines one by one, waiting only for each
// new node to pass a health check.
func TestCellSurvivesReplacingMachinesOneByOne(t *testing.T) { quietly(t, Rolling, 4) }

// While every node's logger hangs, the cell still elects a new Raft leader, and a lock holder
// learns of its loss before another process acquires the lock.
func TestBlockedLoggersDoNotStopFailover(t *testing.T) { quietly(t, Loggers, 2) }

// When DNS lookups take 5 s, a new client still finds the cell and a restarted member soon rejoins.
func TestSlowDNSDoesNotBlockDialOrRestart(t *testing.T) { quietly(t, Names, 2) }

// While DNS is down, running members and remote clients reconnect, elect a new Raft leader, and keep
// and move their locks.
func TestLocksAreKeptAndMovedWithoutDNS(t *testing.T) { quietly(t, NoDNS, 3) }

// A member that cannot reach the Raft leader directly keeps working through the other members.
func TestMemberWorksWithoutDirectLinkToLeader(t *testing.T) { quietly(t, Line, 2) }

// A remote client with a short lease keeps its lock when the Raft follower that it is connected to
// stalls.
func TestClientKeepsLockWhenItsMemberStalls(t *testing.T) { quietly(t, Silence, 2) }

// After all members shut down together and restart, the locks that they held are free as soon as a
// Raft leader is elected.
func TestLocksAreFreeAfterAllMembersRestart(t *testing.T) { quietly(t, Deploy, 2) }

// Writes to the cell resume even if the network keeps dropping the Raft leader's large packets
// while delivering its heartbeats.
func TestCellRecoversWhenLeaderLosesLargePackets(t *testing.T) { quietly(t, Narrow, 2) }

// A member whose disk was restored to an older state stops if the Raft leader remembers that the
// member had acknowledged newer writes.
func TestRolledBackDiskDoesNotVote(t *testing.T) { quietly(t, SetBack, 2) }

// When a second node starts from a copy of a running member's disk, the second node stops and the
// original member continues.
func TestClonedMemberStopsAndOriginalContinues(t *testing.T) { quietly(t, Clone, 2) }

// A dead holder's lock is released even while all nodes are short of CPU and the Raft leader keeps
// changing.
func TestDeadHoldersLockIsReleasedUnderLoad(t *testing.T) { quietly(t, Load, 3) }

// When the Raft leader of two nodes with a witness freezes, its peer takes over.
func TestPeerOfFrozenLeaderTakesOver(t *testing.T) { quietly(t, Takeover, 2) }

// Holders with the default lease keep their locks while each write to any disk takes 1.5 s.
func TestHoldersKeepLocksWhenAllDisksAreSlow(t *testing.T) { quietly(t, SlowDisks, 2) }

// A write that times out while it waits for a dead caching client does not take effect after its
// client's next write.
func TestAbandonedWriteDoesNotFollowNextWrite(t *testing.T) {
	quietlyUntil(t, "", "blocked write abandoned", 2)
}

package sim

import (
	"fmt"
	"slices"
	"time"
)

// ignoresZones reports whether the fleet is a Deployment whose nodes do not know their zones.
func ignoresZones(f *fleet) bool { return isDeployment(f) && !f.config.zones }

// spreadsVotes reports whether Options.Zone promises that the cell survives the loss of any zone.
func spreadsVotes(f *fleet) bool {
	return f.config.zones && isDiskless(f) && slices.Min(f.countZoneReplicas()) > 0
}

// countZoneReplicas returns how many replicas that may vote each zone has.
func (f *fleet) countZoneReplicas() []int {
	counts := make([]int, zoneCount)
	for _, r := range f.replicas() {
		if !r.spare.Load() {
			counts[r.zone]++
		}
	}
	return counts
}

// wantedVoters returns how many voters a healthy cell has. If the cell spreads its votes, that is
// the largest number that can be placed so that no zone has half of the votes.
func (f *fleet) wantedVoters() int {
	if f.hasOneVoter() {
		return 1
	}
	for voters := votersMost; voters > 0; voters-- {
		perZone, places := voters, 0
		if spreadsVotes(f) {
			perZone = (voters - 1) / 2
		}
		for _, replicas := range f.countZoneReplicas() {
			places += min(replicas, perZone)
		}
		if places >= voters {
			return voters
		}
	}
	return 0
}

// checkZoneVotes returns an error if a cell that spreads its votes has half of them in one zone.
func (f *fleet) checkZoneVotes() error {
	if !spreadsVotes(f) {
		return nil
	}
	votes := f.countZoneVotes()
	if most := max(votes[0], votes[1], votes[2]); 2*most >= votes[0]+votes[1]+votes[2] {
		return fmt.Errorf("the zones have the replicas %v and the votes %v", f.countZoneReplicas(), votes)
	}
	return nil
}

// loseEachZone takes one zone after the other from a settled cell.
func (f *fleet) loseEachZone() {
	for _, zone := range shuffled(f.rng, []int{0, 1, 2}) {
		f.loseZone(zone)
	}
}

// loseStrongestZone takes the zone with the most votes from a cell that spreads its votes. Every
// such fleet ends with this, so the check covers all placements that the steps leave behind.
func (f *fleet) loseStrongestZone() {
	if !spreadsVotes(f) {
		return
	}
	f.step = "strongest zone lost"
	f.logf("STEP %s", f.step)
	votes := f.countZoneVotes()
	f.loseZone(slices.MaxFunc(shuffled(f.rng, []int{0, 1, 2}), func(a, b int) int { return votes[a] - votes[b] }))
}

// loseZone lets a healthy cell settle, takes a zone away, and brings it back. The cell must keep its
// contents and take writes meanwhile, and the service must get a leader in another zone.
func (f *fleet) loseZone(zone int) {
	time.Sleep(20 * f.slowestHeartbeat()) // as long as Options.Zone says that votes may move
	lost := slices.DeleteFunc(f.replicas(), func(r *replica) bool { return r.zone != zone })
	f.logf("zone %d is lost: %v; the votes are %v", zone, lost, f.countZoneVotes())
	f.countEvent("zone lost")
	if oneIn(f.rng, 2) {
		f.cutOff(lost, func() { f.checkSurvivors(lost) })
		return
	}
	f.stopAll(lost, pick(f.rng, killed, powerCut))
	f.checkSurvivors(lost)
	f.startAll(lost)
	f.heal()
}

// checkSurvivors fails the test unless the cell and the service work without the lost replicas.
func (f *fleet) checkSurvivors(lost []*replica) {
	survivors := slices.DeleteFunc(f.processes(), func(p *process) bool { return slices.Contains(lost, p.link.replica) })
	if err := f.checkWritesThrough(func() []*process { return survivors }); err != nil {
		f.fatalf("no write succeeds without %v: %v", lost, err)
	}
	// Each lost candidate may be next in the queue, and then keeps the lock for a lease.
	limit := healTime + time.Duration(len(lost))*defaultLease
	if !poll(limit, 100*time.Millisecond, func() bool { return slices.Contains(survivors, f.ledger.serviceLeader()) }) {
		f.fatalf("the service has no leader %v after the loss of %v", limit, lost)
	}
}

package join

import (
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cure"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// A node whose volume is not mounted has an empty directory, like a node at its first start. If all of
// Peers are in that state, they would bootstrap an empty cell, which grants locks that are held, and
// whose greater epoch makes clients refuse the real cell. Only the processes that knew the real cell
// can tell the two cases apart, and they keep calling its addresses. Such a call is a claim:
//
//  1. A member claims when it dials this node's ID in the name of another cell, or asks this node
//     for its Raft leader.
//  2. A remote client claims when it has used a cell of this name (wire.ClaimOf). That does not count
//     if Peers has one entry: a single server often has a directory that ends with its container, and
//     its clients expect it back.
//  3. An empty node saves no bootstrap list until a claim can have arrived (claimWait), and takes no
//     step towards a new cell while it has a recent one. All of Peers must save the list, so one
//     claimed node stops the bootstrap. The node still joins a cell, and Restore and Recover need no
//     bootstrap.
//  4. A claim expires, so that a cell can start again after its last member and client have stopped.
//
// If no caller is left, or none gets through, missing volumes still look like a first start. Only
// JoinOnly covers that, or a witness, whose register names the earlier cell (askWitness).
// The tests are in internal/test/celltest/claim_test.go.

// claim is the last call of a member or a client that has known a cell at this node's address.
type claim struct {
	by string
	at time.Time
}

// claimPauseMax is the longest pause between two claims of a nonvoter. A client's is as long.
const claimPauseMax = 2 * time.Second

// claimWait is longer than the pause between two claims. That of a voter without a Raft leader is up
// to two election timeouts.
func (c *Config) claimWait() time.Duration {
	return max(claimPauseMax+time.Second, 3*c.ElectionTimeout)
}

// OnDialedByClient is called when a remote client dials this node before it is in a cell. known is
// the client's claim, or zero.
func (r *Joiner) OnDialedByClient(from transport.PeerInfo, known wire.CellID) {
	if len(r.config.Peers) > 1 && known == wire.ClaimOf(r.config.Cell) {
		r.NoteClaim("a client at " + from.Addr)
	}
}

// NoteClaim records a claim. It does not block.
func (r *Joiner) NoteClaim(by string) {
	if r.config.HeedsClaims {
		r.claim.Store(&claim{by, time.Now()})
	}
}

// claimant returns who keeps calling for an earlier cell, or "".
func (r *Joiner) claimant() string {
	if c := r.claim.Load(); c != nil && time.Since(c.at) < 3*r.config.claimWait() {
		return c.by
	}
	return ""
}

// askWitness returns step, unless that leads to a bootstrap although the register may know an earlier cell.
// A node that only waits for another node's list asks too, so that each node names the cause.
func (r *Joiner) askWitness(step Step) Step {
	if step.Do != Save && !step.ForList || r.config.Witness == nil || !r.config.HeedsClaims || !r.config.HasDisk {
		return step
	}
	switch serves, err := r.config.Witness.ServesDisks(r.config.Life.Life()); {
	case err != nil:
		return waitStep(fmt.Errorf("%w: this node has no data, and cannot ask the witness for an earlier cell: %v",
			fault.ErrNoLeader, err))
	case serves:
		return waitStep(fmt.Errorf("%w: this node has no data, but the witness knows a cell; %s; "+
			"if all disks are lost, restore a backup; give each cell its own register; "+
			"only to start without the keys, delete the register", fault.ErrNoLeader, cure.MountVolumes))
	}
	return step
}

// claimedError says why a node with a Claimant bootstraps no cell.
func (s Planner) claimedError() error {
	fresh := "stop all old members"
	if len(s.Peers) > 1 {
		fresh += ", and either stop all old clients, or start one node with only itself in Peers and let the others Join it"
	}
	mount := cure.MountVolumes
	if !s.HasDisk {
		mount = "give it a Dir before it joins"
	}
	return fmt.Errorf("%w: this node has no data, but %s knows a cell at its address; %s; "+cureJoinRunningCell+"; "+
		"if all disks are lost, restore a backup; only to start without the keys, %s",
		fault.ErrNoLeader, s.Claimant, mount, fresh)
}

package chubbytest

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// NewMirror returns an empty mirror in memory, for [chubby.Options.Mirror] and [chubby.DialOptions.Mirror]. Each
// call of the mirror takes 5 ms. It is safe for concurrent use, and works inside and outside of testing/synctest.
//
// All replicas need the same mirror, so create it outside of the option:
//
//	mirror := chubbytest.NewMirror()
//	cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.Mirror = mirror })
//
// To script an outage of the store, wrap the mirror in a type whose Load and Swap fail. [Simulate] does that
// itself, and gives each seed an empty mirror in place of this one.
func NewMirror() chubby.Mirror { return memoryMirror{new(memmirror.Store).NewLink()} }

// memoryMirror marks the results of NewMirror.
type memoryMirror struct{ chubby.Mirror }

// checkOneMirror ends the test if the first nodes have got their own results of NewMirror, and so their own cells.
func (c *Cell) checkOneMirror() {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	first, isMemory := c.mu.seats[0].mirror.(memoryMirror)
	for _, s := range c.mu.seats {
		if other, ok := s.mirror.(memoryMirror); ok && isMemory && other != first {
			c.tb.Fatal("chubbytest: the nodes have different mirrors; call NewMirror once, outside of the option")
		}
	}
}

// meetingPlace returns the mirror through which the replicas find each other, or nil if they have Join.
func (c *Cell) meetingPlace() chubby.Mirror {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.mu.seats {
		if !s.meets {
			return nil
		}
	}
	return c.mu.seats[0].mirror
}

// leaderTime returns how long the cell may take to have a Raft leader. Without Join, a cell that follows a crash
// first waits for all that the lost cell may have promised.
func (c *Cell) leaderTime() time.Duration {
	if c.meetingPlace() != nil {
		return settleTime + 2*time.Minute
	}
	return settleTime
}

var errStoreDown = errors.New("chubbytest: the mirror's store is down")

// simulatedMirror is the mirror of a simulation, which takeStoreAway can make fail.
type simulatedMirror struct {
	chubby.Mirror
	sim *simulation
}

func (m simulatedMirror) Load(ctx context.Context, name string) ([]byte, string, error) {
	if m.sim.storeIsDown.Load() {
		return nil, "", errStoreDown
	}
	return m.Mirror.Load(ctx, name)
}

func (m simulatedMirror) Swap(ctx context.Context, name, version string, value []byte) error {
	if m.sim.storeIsDown.Load() {
		return errStoreDown
	}
	return m.Mirror.Swap(ctx, name, version, value)
}

// attachMirror is an option that puts a node's mirror under the control of the simulation.
func (s *simulation) attachMirror(o *chubby.Options) {
	if _, ok := o.Mirror.(memoryMirror); ok {
		o.Mirror = s.ownMirror // The options serve all seeds, and no seed may find the keys of another.
	}
	if o.Mirror != nil {
		o.Mirror, s.hasMirror = simulatedMirror{o.Mirror, s}, true
		s.mayLoseWrites = s.mayLoseWrites || o.Expect > 0 || o.Sync != chubby.SyncAlways
		s.grace = max(s.grace, cmp.Or(o.GracePeriod, defaultGrace))
	}
}

// killAll kills all processes at once, and lets a call of the holder arrive when the next cell has a holder.
//
// With Join or a relaxed Sync, a real crash can cost confirmed writes or a LockDelay, which no service can prevent.
// So those nodes outlive their processes, and save their state as they close. All nodes are cut off from each other
// first, so they release no lock, and the next cell begins as after a crash.
func killAll(s *simulation, d draw) {
	c := s.catch(d, lockHolder, inFlight)
	s.strike(c.holds, "all replicas are killed%s", c.describe(" while %q is delayed in the network"))
	s.isolateAll()
	end := s.cell.Crash
	if s.mayLoseWrites {
		end = s.cell.Stop
	}
	var closing sync.WaitGroup
	for _, p := range s.processes {
		p.die()
		closing.Go(func() { end(p.index) })
	}
	closing.Wait()
	for _, p := range s.processes {
		s.reboot(p)
	}
	s.await(s.takeoverTime(), func() bool {
		return slices.ContainsFunc(s.cell.Nodes(), func(n *chubby.Node) bool { return n.Status().Ready })
	})
	s.awaitFailover(c.holds)
	s.awaitSuccessorCall(c.holds, c.kind, d)
	s.prepareArrival(d)
	c.release()
}

// takeoverTime is how long the next cell may take to begin after a crash of all replicas.
func (s *simulation) takeoverTime() time.Duration { return s.grace*9/8 + s.failoverTime() + settleTime }

// takeStoreAway lets the mirror's store fail until a cell without Join has paused, and all leases have run out.
func takeStoreAway(s *simulation, d draw) {
	s.strike(s.aimAtHolder(d).holds, "the mirror's store is down")
	s.storeIsDown.Store(true)
	s.await(s.grace+s.longestLease()+d.extra, func() bool { return !s.storeIsDown.Load() })
	s.restoreStore()
	s.awaitReplicas()
}

// restoreStore ends an outage of the mirror's store.
func (s *simulation) restoreStore() {
	if s.storeIsDown.Swap(false) {
		s.story.note("the mirror's store works again")
	}
}

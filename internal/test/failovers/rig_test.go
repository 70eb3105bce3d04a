package failovers

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// setting describes the network, the disks and the options of a measured cell.
type setting struct {
	name      string
	roundTrip time.Duration // varies by 20%
	flush     time.Duration // varies by 25%
	loss      float64       // the fraction of packets that are lost
	lease     time.Duration // 0 means the default
}

// death is the way in which the Raft leader dies.
type death string

const (
	killed death = "killed" // the process dies, so its connections are reset
	silent death = "silent" // the machine dies, so nothing more arrives
)

// failover is the result of one death of the Raft leader.
type failover struct {
	pause         time.Duration // from the death until a write on a follower has succeeded
	terms         uint64        // how many terms the election took
	holderStopped bool          // a lock's context was cancelled, on that follower or on a remote client
}

// rig is a cell that can fail over again and again. Its disks are instant between the measurements.
type rig struct {
	*flushingCell
	setting
}

func newRig(t *testing.T, voters int, s setting) *rig {
	var network *memnet.Net
	r := &rig{newFlushingCell(t, voters, func(o *chubby.Options) {
		o.SessionLease, network = s.lease, o.Network.(*memnet.Host).Net()
	}), s}
	r.Delay(s.roundTrip*4/10, s.roundTrip*6/10)
	network.Lose(s.loss)
	return r
}

// measureFailover lets the Raft leader die in the middle of writes, and restarts it after the failover.
func (r *rig) measureFailover(how death) failover {
	for range 5 {
		if f, ok := r.tryFailover(how); ok {
			return f
		}
	}
	r.t.Fatal("the Raft leader keeps changing without a death")
	return failover{}
}

// tryFailover reports false if lost packets have moved the Raft leadership before the death. A follower
// would then die, and no election would follow.
func (r *rig) tryFailover(how death) (f failover, ok bool) {
	time.Sleep(500 * time.Millisecond)
	if r.roundTrip+4*r.flush > 45*time.Millisecond {
		time.Sleep(4 * time.Second) // Votes this slow lengthen the timeouts for a while.
	}
	leader, followers := r.roles()
	follower := followers[rand.N(len(followers))]
	remote := r.DialWith(func(o *chubby.DialOptions) { o.SessionLease = r.lease })
	defer remote.Close()
	memberLock, remoteLock := r.lock(r.Node(follower).Client, "/member"), r.lock(remote, "/remote")
	r.setFlushes(r.flush)
	time.Sleep(rand.N(400 * time.Millisecond)) // The death comes at any time between two heartbeats.

	var wg sync.WaitGroup
	defer wg.Wait()
	r.leaveWritesInFlight(&wg, r.Node(leader))
	memberHeld, remoteHeld := memberLock.Context(), remoteLock.Context()
	status := r.Node(leader).Status()
	if status.Role != chubby.RoleLeader {
		r.setFlushes(0)
		_ = memberLock.Unlock(r.within(time.Minute))
		return f, false
	}
	term := status.Term
	if how == silent {
		r.Partition([]int{leader})
		r.CutClients(leader)
		wg.Go(func() { r.Crash(leader) })
	} else {
		wg.Go(func() { r.Kill(leader) })
	}
	for r.term(follower) == term { // A write counts only under the next Raft leader.
		f.pause += r.timeWrite(follower)
	}
	time.Sleep(max(time.Second-f.pause, 0) + 4*r.roundTrip) // Renewals may come later than the write.
	f.terms, f.holderStopped = r.term(follower)-term, memberHeld.Err() != nil || remoteHeld.Err() != nil

	r.setFlushes(0)
	wg.Wait()
	r.Heal()
	_ = memberLock.Unlock(r.within(time.Minute)) // A short lease may have expired.
	r.Restart(leader)
	if err := r.Node(leader).WaitReady(r.within(time.Minute)); err != nil {
		r.t.Fatal(err)
	}
	return f, true
}

// leaveWritesInFlight returns in the middle of a few writes, so that the followers' logs may differ.
func (r *rig) leaveWritesInFlight(wg *sync.WaitGroup, leader *chubby.Node) {
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	oneWrite := r.roundTrip + r.flush
	for range 3 {
		wg.Go(func() {
			for ctx.Err() == nil {
				time.Sleep(rand.N(oneWrite))
				_, _ = leader.Set(ctx, "/load", nil)
			}
		})
	}
	time.Sleep(5*oneWrite + rand.N(2*oneWrite))
}

func (r *rig) lock(c *chubby.Client, path string) *chubby.Lock {
	r.t.Helper()
	lock, err := c.Lock(r.within(time.Minute), path)
	if err != nil {
		r.t.Fatal(err)
	}
	return lock
}

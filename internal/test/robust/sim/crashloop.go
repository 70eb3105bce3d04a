package sim

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
)

// crashLoop describes a replica whose process crashes whenever it leads the service. Its supervisor
// restarts it a second later, so it campaigns again while its old lease or lock-delay still runs.
type crashLoop struct {
	lockDelay  time.Duration // 0 = none
	crashAfter time.Duration // how long a process leads before it crashes

	armed   chan struct{} // until this channel is closed, the replica is healthy
	crashes atomic.Int64
}

// mayCrashInPlace reports whether the cell keeps its contents when a process crashes and restarts.
func mayCrashInPlace(f *fleet) bool { return isDeployment(f) || hasDisks(f) && bearsFailure(f) }

// candidateOptions returns the options of RunLeader for a new process. A replica in a crash loop
// gets the highest priority, because that is the hardest case for the healthy candidates.
func (f *fleet) candidateOptions(p *process) []chubby.LockOption {
	loop := p.link.replica.crashLoop.Load()
	if loop == nil {
		return f.drawCandidate()
	}
	var opts []chubby.LockOption
	if loop.lockDelay > 0 {
		opts = append(opts, chubby.LockDelay(loop.lockDelay))
	}
	if hasOrder(f) {
		opts = append(opts, chubby.Priority(100))
	}
	return opts
}

// crashWhileLeading kills the process if its replica is in a crash loop. ctx ends with the
// process's leadership.
func (f *fleet) crashWhileLeading(ctx context.Context, p *process) {
	loop := p.link.replica.crashLoop.Load()
	if loop == nil {
		return
	}
	select {
	case <-loop.armed:
		pause(ctx, loop.crashAfter)
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return
	}
	select {
	case p.crash <- struct{}{}:
		f.logf("%s crashes as the leader of the service", p.id)
		loop.crashes.Add(1)
	case <-ctx.Done():
	}
}

// crashEachTerm lets one replica crash whenever it leads the service, and checks that a healthy
// candidate follows it.
func (f *fleet) crashEachTerm(lockDelay time.Duration) {
	r := f.anyReplica()
	loop := &crashLoop{
		lockDelay:  lockDelay,
		crashAfter: pick(f.rng, 0, 100*time.Millisecond, 2*time.Second),
		armed:      make(chan struct{}),
	}
	f.logf("%s will crash after leading for %v, with a lock-delay of %v", r, loop.crashAfter, lockDelay)
	f.restartWithCrashLoop(r, loop)

	// The replica has led for a while when it first crashes, and all other candidates are waiting.
	f.failLeadersUntil(r, func() bool {
		leader := f.ledger.serviceLeader()
		if leader == nil || leader.link.replica != r {
			return false
		}
		time.Sleep(time.Second) // The previous leader's registration is still listed for a moment.
		return f.allWaitToLead(leader)
	})
	close(loop.armed)
	f.awaitHealthyLeader(r, loop, 1)
	f.heal()

	// The replica is elected again and crashes. The leaders that made room have only just begun to
	// campaign, so the replica may follow itself once.
	before := loop.crashes.Load()
	f.failLeadersUntil(r, func() bool { return loop.crashes.Load() > before })
	f.awaitHealthyLeader(r, loop, before+2)
	f.heal()

	f.restartWithCrashLoop(r, nil) // the other steps expect no lock-delay
}

// restartWithCrashLoop restarts a replica, so that its process campaigns with the options of loop.
// A nil loop makes the replica healthy.
func (f *fleet) restartWithCrashLoop(r *replica, loop *crashLoop) {
	f.stop(r, closed)
	r.crashLoop.Store(loop)
	f.startAll([]*replica{r})
	f.heal()
}

// failLeadersUntil makes each leader of the service step down, except r, until done returns true.
func (f *fleet) failLeadersUntil(r *replica, done func() bool) {
	var failing *process
	cure := func() {
		if failing != nil {
			failing.failsAfter.Store(0)
		}
	}
	defer cure()
	if !poll(healTime, 10*time.Millisecond, func() bool {
		leader := f.ledger.serviceLeader()
		if done() {
			return true
		}
		cure()
		if leader != nil && leader.link.replica != r {
			failing = leader
			failing.failsAfter.Store(int64(time.Millisecond))
		}
		return false
	}) {
		f.fatalf("%s does not come to lead the service, although all other leaders step down", r)
	}
}

// awaitHealthyLeader waits until another replica than r leads the service. By then r may have
// crashed at most maxCrashes times in all.
func (f *fleet) awaitHealthyLeader(r *replica, loop *crashLoop, maxCrashes int64) {
	limit := healTime + 2*loop.lockDelay
	leads := poll(limit, 100*time.Millisecond, func() bool {
		leader := f.ledger.serviceLeader()
		return leader != nil && leader.link.replica != r || loop.crashes.Load() > maxCrashes
	})
	if n := loop.crashes.Load(); n > maxCrashes {
		f.fatalf("%s follows itself and keeps the healthy candidates out: it has crashed %d times, want at most %d", r, n, maxCrashes)
	}
	if !leads {
		f.fatalf("%s crashes whenever it leads, and no healthy candidate has led within %v", r, limit)
	}
	f.countEvent("healthy candidate follows a crash")
}

func (f *fleet) crashWithoutLockDelay() { f.crashEachTerm(0) }

// crashWithLockDelay chooses a lock-delay that outlasts a restart and a candidate's probation.
func (f *fleet) crashWithLockDelay() { f.crashEachTerm(10*time.Second + upTo(f.rng, 10*time.Second)) }

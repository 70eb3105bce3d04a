package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// loadKinds are the faults of a process that shares its CPU with a busy service. They destroy
// nothing, and must not keep a dead holder's lock from being released.
var loadKinds = []Kind{Starved, CPULimit, ShortPauses}

// leasesToMove is the number of leases within which a dead holder's lock must be released. Only
// time in which the cell accepts writes counts.
const leasesToMove = 3

// stutter pauses and resumes a process in the pattern of one of loadKinds, until ctx is done.
// Timeouts can grow only to a fraction of the lease, so a cell with a short lease gets less load.
func stutter(ctx context.Context, rng *rand.Rand, kind Kind, lease time.Duration, stop, resume func()) {
	share := time.Duration(50 + rng.IntN(31)) // per cent of the time that a CPU limit takes
	for ctx.Err() == nil {
		var stands, runs time.Duration
		switch kind {
		case Starved: // With a lease of 12 s, this is like waiting behind up to ten busy goroutines.
			stands, runs = lease/120+upTo(rng, lease/120), time.Millisecond
		case CPULimit:
			stands, runs = share*time.Millisecond, (100-share)*time.Millisecond
		case ShortPauses:
			stands, runs = 300*time.Millisecond+upTo(rng, 300*time.Millisecond), 2*time.Second+upTo(rng, 6*time.Second)
		}
		pause(ctx, runs)
		stop()
		pause(ctx, stands)
		resume()
	}
}

// lockJudge checks that the lock of a holder that has just died is released in time.
type lockJudge struct {
	lease time.Duration
	write func(context.Context) error
	// look reports whether the dead holder still has the lock or has lost it. Both results are
	// false if that is unknown.
	look func(context.Context) (stays, moved bool)
	// renewed reports whether leases may legitimately have been extended since its last call.
	renewed func() bool
}

// await returns when the lock has moved or ctx is done. It returns an error if the dead holder
// keeps the lock for leasesToMove leases. Only time in which the cell accepts writes counts.
func (j lockJudge) await(ctx context.Context) (moved bool, err error) {
	var served time.Duration
	for died := time.Now(); ctx.Err() == nil; {
		began := time.Now()
		call, cancel := context.WithTimeout(ctx, j.lease/3)
		stays, moved := j.look(call)
		wrote := j.write(call) == nil
		cancel()
		switch {
		case moved:
			return true, nil
		case j.renewed():
			served = 0
		case stays && served > leasesToMove*j.lease:
			return false, fmt.Errorf("a holder died %v ago, the cell has taken writes for %v, and its lock has not moved",
				time.Since(died), served)
		}
		if pause(ctx, j.lease/10); wrote {
			served += time.Since(began)
		}
	}
	return false, nil
}

// loadNode puts node i under one of loadKinds until ctx ends.
func (r *run) loadNode(ctx context.Context, f Fault, kind Kind, i int) {
	r.mu.Lock()
	s := r.seats[fmt.Sprint("n", i)]
	r.mu.Unlock()
	stop := func() {
		s.stalls.Add(1)
		r.cell.Stall(i)
	}
	stutter(ctx, rand.New(rand.NewPCG(uint64(f.For), uint64(i))), kind, r.plan.Lease, stop, func() { r.cell.Resume(i) })
}

// judgeDeadHolder lets a remote client take a lock and die, and reports whether the lock moved
// before ctx was done.
func (r *run) judgeDeadHolder(ctx context.Context, path string, renewed func() bool) (moved bool) {
	host := r.net.Host("doomed")
	holder, err := r.dialWith(ctx, "doomed", host, 0, r.plan.Nodes, func(o *chubby.DialOptions) { o.CacheBytes = 0 })
	if err != nil {
		return false // nodes of another cell may have the members' addresses
	}
	// If only a node of another cell has responded, the client is in a cell without this file.
	if _, err = holder.Get(ctx, account(0)); err == nil {
		_, err = holder.Lock(ctx, path)
	}
	host.Die(hook.PoweredOff)
	if err := errors.Join(err, holder.Close()); err != nil {
		return false
	}
	moved, err = lockJudge{
		lease: r.plan.Lease,
		write: func(ctx context.Context) error {
			_, err := r.clients[0].Set(ctx, "/served", nil)
			return err
		},
		look: func(ctx context.Context) (stays, moved bool) {
			info, err := r.clients[0].LockInfo(ctx, path)
			return err == nil && len(info.Holders) > 0, err == nil && len(info.Holders) == 0
		},
		renewed: renewed,
	}.await(ctx)
	if err != nil {
		r.fail("%v", err)
	} else if moved {
		r.count("lock of a dead holder moved")
	}
	return moved
}

// killHolders kills one lock holder after the other and checks that its lock moves, concurrently
// with all faults. An election may extend the leases if a fault other than load came with it,
// because that fault may have killed the Raft leader or cut it off from its successor. The
// Raft leader also extends the leases while its disk is stalled.
func (r *run) killHolders(ctx context.Context) {
	term, harmed := r.term(), false
	renewed := func() bool {
		before, harmedBefore := term, harmed
		term, harmed = r.term(), r.harming.Load() > 0
		begun := r.harmBegun.Swap(false)
		return r.slowDisks.Load() || term != before && (begun || harmed || harmedBefore)
	}
	for ; ctx.Err() == nil; pause(ctx, r.plan.Lease) {
		r.judgeDeadHolder(ctx, "/dead", renewed)
	}
}

// isHarmless reports whether a fault leaves each Raft leader alive and reachable by its successor.
func isHarmless(k Kind) bool {
	switch k {
	case Starved, CPULimit, ShortPauses, Load, Transfer, Snapshot, Latency, ClientCut, ClockRate, Burst, Crowd:
		return true
	}
	return false
}

// loadAllNodes lets a holder die while all nodes are under load, and the Raft leader hands over
// every few seconds. The cell must take writes, and the lock must move.
func (r *run) loadAllNodes(f Fault) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 10*r.plan.Lease+r.plan.settle())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	kind := loadKinds[int(f.For)%len(loadKinds)]
	r.note("all nodes: %s", kind)
	for i := range r.plan.Nodes {
		load.Go(func() { r.loadNode(ctx, f, kind, i) })
	}
	load.Go(func() {
		// After each election, writes wait 1.5 s for a caching client that has died.
		for ; ctx.Err() == nil; pause(ctx, max(r.plan.Lease/2, 2500*time.Millisecond)) {
			_ = r.cell.Node(f.Node).TransferLeadership(ctx, "") // any outcome will do
		}
	})
	if !r.judgeDeadHolder(ctx, "/loaded", func() bool { return false }) {
		r.fail("all nodes are under load (%s), and a dead holder's lock has not moved", kind)
	}
	return true
}

// loadProcess returns the transient fault that puts a process of a fleet under one of loadKinds.
func loadProcess(kind Kind) transientFault {
	return transientFault{kind, func(ctx context.Context, _ *fleet, rng *rand.Rand, target *process) {
		stutter(ctx, rng, kind, defaultLease, target.hooks.Gate.Shut, target.hooks.Gate.Open)
	}}
}

const defaultLease = 12 * time.Second

// killLeaderUnderLoad cuts the power of the elected process while all other processes are under
// load. The cell may then tolerate no further failure, so that each pause causes an election.
func (f *fleet) killLeaderUnderLoad() {
	var victim *process
	if !f.awaitCondition(func() bool {
		// A process that lost its power earlier may still be in the queue, and would cost a lease.
		victim = f.ledger.serviceLeader()
		return victim != nil && f.allWaitToLead(victim)
	}) {
		f.fatalf("the service has no leader, or not all other processes wait to lead")
	}
	r, fault := victim.link.replica, loadProcess(pick(f.rng, loadKinds...))
	f.logf("%s loses its power; all others: %s", r, fault.kind)
	survivors := without(f.processes(), victim)
	var loads []*task
	for _, p := range survivors {
		rng := rand.New(rand.NewPCG(f.rng.Uint64(), 0))
		loads = append(loads, startTask(func(ctx context.Context) { fault.inject(ctx, f, rng, p) }))
	}
	if !hasWitness(f) { // in a pair the victim would continue alone meanwhile, and the cell would wait for it
		f.sleep(5 * time.Second)
	}
	f.stop(r, powerCut)
	ctx, cancel := context.WithTimeout(context.Background(), 2*healTime)
	defer cancel()
	moved, err := lockJudge{
		lease: defaultLease,
		write: func(ctx context.Context) error { return f.ledger.writeOnce(ctx, pick(f.rng, survivors...)) },
		look: func(context.Context) (stays, moved bool) {
			next := f.ledger.serviceLeader()
			return next == nil, next != nil && next != victim
		},
		renewed: func() bool { return false }, // The only Raft leader that may have died did so at the start.
	}.await(ctx)
	for _, load := range loads {
		load.stop()
	}
	if !moved {
		f.errorf("%s died beside load (%s), and no other process leads: %v", r, fault.kind, err)
	}
	if f.config.diskless() {
		r = f.replacePod(r, powerCut)
	}
	f.startAll([]*replica{r})
}

package sim

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/clock"
)

// The replicas and remote clients of a fleet without Join find each other in the mirror, whose head is a lease. Whatever
// happens, no lock may have two holders (contenders.go), unless the store loses writes and the cell cannot repair that.
// When the faults are over, the cell must serve again within the documented pause, with the keys that were saved
// (journal.go). nojoinsteps.go has the steps. The times here repeat those of the docs, and not the library's constants.

const (
	replicasMost = 9
	servedPath   = "/served"

	shortTerm    = 6 * time.Second  // how long one or two voters work without the store
	defaultGrace = 45 * time.Second // the same for three or more
	renewalTime  = 3 * time.Second  // between two renewals of the head
	rejoinTime   = 4 * time.Second  // until a survivor has given up its cell
	hangTime     = 10 * time.Second // until a replica gives up a call of the store
	loadTime     = time.Minute      // the same for the first reads of a cell, which may be large
	resumeTime   = 3 * time.Second  // for the next read of the head, a bootstrap and a write

	pieceRetryTime = 4 * time.Second // until a save tries again to write a piece that the store has refused
)

// dropJoin turns a Deployment with a mirror into a fleet without Join. With replicas of 0, the seed decides its size.
func (f *fleet) dropJoin(seed uint64, replicas int) {
	rng, m := rand.New(rand.NewPCG(seed, 93)), &f.config
	m.setReplicas(cmp.Or(replicas, pick(rng, 1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 4, 5, 6+rng.IntN(replicasMost-5))))
	m.noJoin, m.expect, m.first.expect, m.writePace = true, false, 0, 3*time.Second
	m.grace = pick(rng, defaultGrace, defaultGrace, shortTerm, 20*time.Second)
	// The mirror counts down by the bubble's clock, so slow clocks for all leases stand for a fast clock of a waiting replica.
	m.clockRate = pick(rng, 1, 0.96)
	if m.replicas > 3 || !oneIn(rng, 4) {
		m.first.heartbeat = 500 * time.Millisecond // saves CPU time
	}
	// Waiting replicas keep dialling, and handshakes are expensive to simulate. So a fleet with a secret has short pauses.
	m.secret = m.secret && m.grace == shortTerm && !m.longLocks
	f.version, f.mirror.longestTerm = m.first, shortTerm
}

// term returns how long the present replicas work without the store.
func (f *fleet) term() time.Duration {
	if len(f.replicas()) < 3 {
		return shortTerm
	}
	return f.config.grace
}

// takeoverTime returns how long a head can outlive its cell. It is 0 with Join, because healTime covers that case.
func (f *fleet) takeoverTime() time.Duration {
	if !f.config.noJoin {
		return 0
	}
	longest := f.mirror.contenders.longestTerms()
	// A new cell waits for the holders that it has inherited, and that wait is a lock-delay. The Raft leader notices
	// its end within 10 s, and the head then counts it down.
	if inherited := longest.lease*9/8 + longest.delay; time.Since(f.mirror.replacedAt) < 2*inherited+10*time.Second+renewalTime {
		longest.delay = inherited
	}
	return (f.mirror.longestTerm + longest.lease + longest.delay) * 17 / 16
}

// hasOneVoter reports whether the second of two replicas does without a vote.
func (f *fleet) hasOneVoter() bool {
	return f.config.noJoin && savesFirst(f) && !f.config.releaseOnCrash && len(f.replicas()) == 2
}

// noteHeadLost is called when the store has lost its head, or has gone back to an older one.
func (f *fleet) noteHeadLost() {
	f.mirror.longestTerm = max(f.mirror.longestTerm, defaultGrace) // A lost head counts as one with the default options.
	f.mirror.replacedAt = time.Now()                               // A backup may be of a new cell.
}

// noteEpoch records whether a whole cell has replaced the previous one.
func (f *fleet) noteEpoch() {
	m, epoch := f.mirror, f.leaderStatus().Epoch
	if m.epoch != 0 && m.epoch != epoch {
		m.replacedAt = time.Now()
	}
	m.epoch = epoch
}

// healTime returns how long the cell may take to heal.
func (f *fleet) healTime() time.Duration {
	if f.ledger.isDataLossAllowed() {
		return healTime + f.takeoverTime()
	}
	return healTime
}

// awaitService fails the test unless one of the replicas accepts a write within the limit. It returns the new value.
func (f *fleet) awaitService(limit time.Duration, when string, list []*replica) []byte {
	value := fmt.Append(nil, "at ", time.Since(f.start))
	f.awaitCall("a write", limit, when, list, func(ctx context.Context, n *chubby.Node) error {
		_, err := n.Set(ctx, servedPath, value)
		return err
	})
	return value
}

// awaitLock is awaitService for a lock, which waits for no save.
func (f *fleet) awaitLock(limit time.Duration, when string, list []*replica) {
	f.awaitCall("a lock", limit, when, list, func(ctx context.Context, n *chubby.Node) error {
		return n.WithLock(ctx, "/locks/served", func(context.Context, *chubby.Lock) error { return nil })
	})
}

func (f *fleet) awaitCall(what string, limit time.Duration, when string, list []*replica, call func(context.Context, *chubby.Node) error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	var writers sync.WaitGroup
	for _, r := range list {
		writers.Go(func() {
			for ; ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
				if p := r.process.Load(); p != nil && call(ctx, p.node) == nil {
					cancel()
				}
			}
		})
	}
	if writers.Wait(); ctx.Err() == context.DeadlineExceeded {
		f.fatalf("none of %v accepts %s within %v %s", list, what, limit, when)
	}
	f.logf("%s succeeds %v %s; the limit is %v", what, time.Since(began).Round(time.Millisecond), when, limit)
}

// allowLossOfUnsaved lets the next cell begin from the mirror, although replicas with newer keys live. They may be cut off.
func (f *fleet) allowLossOfUnsaved() {
	f.allowDataLoss()
	clear(f.copies)
}

// startReplicas adds and starts up to n replicas, as far as the fleet has room. It adds at least one.
func (f *fleet) startReplicas(n int) []*replica {
	made := f.createReplicas(max(min(n, replicasMost-len(f.replicas())), 1), f.version)
	f.startAll(made)
	return made
}

// drawSize returns a number of replicas. Small numbers are more likely, because they cost less CPU time.
func (f *fleet) drawSize() int { return pick(f.rng, 1, 1, 2, 2, 3, 3, 3, 1+f.rng.IntN(replicasMost)) }

// machines returns the replicas, and the machines of the remote clients.
func (f *fleet) machines() []*replica {
	list := f.replicas()
	for _, c := range f.clients {
		list = append(list, c.link.replica)
	}
	return list
}

// withSomeClients returns the replicas, and the machine of about every second remote client.
func (f *fleet) withSomeClients(list []*replica) []*replica {
	list = slices.Clone(list)
	for _, c := range f.clients {
		if oneIn(f.rng, 2) {
			list = append(list, c.link.replica)
		}
	}
	return list
}

// separate lets the machines reach only each other. It replaces the previous partition.
func (f *fleet) separate(list []*replica) {
	f.logf("%v reach only each other", list)
	var hosts []string
	for _, r := range list {
		hosts = append(hosts, r.host)
	}
	f.net.Partition(hosts)
}

// cutFromStore lets exactly these machines miss the store. Their calls either all fail at once, or all hang.
func (f *fleet) cutFromStore(list []*replica) {
	f.logf("%v miss the store", list)
	if len(list) > 0 {
		f.expectLateSaves()
	}
	f.mirror.cutHangs.Store(oneIn(f.rng, 2))
	for _, r := range f.machines() {
		r.missesMirror.Store(slices.Contains(list, r))
	}
}

// freeze pauses the processes of exactly these replicas. Their clocks keep running.
func (f *fleet) freeze(list []*replica) {
	f.logf("%v are frozen", list)
	for _, p := range f.processes() {
		if slices.Contains(list, p.link.replica) {
			p.hooks.Gate.Shut()
		} else {
			p.hooks.Gate.Open()
		}
	}
}

// repairAll ends all partitions, freezes and faults of the store.
func (f *fleet) repairAll() {
	f.net.Heal()
	f.cutFromStore(nil)
	f.freeze(nil)
	f.setMirrorFault(mirrorWorks)
	f.lastLoss = time.Now()
}

// newClock returns the clock by which a new process counts leases. Without Join, each has a rate of its own.
func (f *fleet) newClock() clock.Clock {
	if !f.config.noJoin {
		return clock.Time()
	}
	f.mirror.mu.Lock()
	defer f.mirror.mu.Unlock()
	return driftingClock{time.Now(), f.config.clockRate * pick(f.mirror.rng, 0.99, 1, 1.01)}
}

// driftingClock runs at a constant multiple of the bubble's time.
type driftingClock struct {
	start time.Time
	rate  float64
}

func (c driftingClock) Boot() time.Duration { return c.Mono() }

func (c driftingClock) Mono() time.Duration {
	return time.Duration(float64(time.Since(c.start)) * c.rate)
}

// AfterFunc rounds up, because a timer that fires early would be set again without end.
func (c driftingClock) AfterFunc(d time.Duration, f func()) (stop func() bool) {
	return time.AfterFunc(time.Duration(float64(min(d, math.MaxInt64/2))/c.rate)+2, f).Stop
}

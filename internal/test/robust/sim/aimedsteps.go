package sim

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// These steps aim at the moments in which the mirror passes from one cell to the next. Each has a remote client of its
// own, the outsider, which holds or awaits a lock, and never hears of the next cell.

const (
	outsiderHost  = "10.0.2.5"
	readerHost    = "10.0.2.6"
	aimedLockPath = "/locks/aimed"
)

// aimedSteps are taken with Join and without it.
var aimedSteps = []step{
	{name: "close under faults", fits: isSmall, take: (*fleet).closeUnderFaults, noFaults: true},
	{name: "takeover under faults", fits: isSmall, take: (*fleet).takeOverUnderFaults, noFaults: true},
	{name: "head deleted", fits: isSmall, take: (*fleet).deleteHead, noFaults: true},
}

// aimedEvents must each occur in a long run.
var aimedEvents = []string{"head closed under faults", "takeover disturbed"}

// isSmall leaves out the fleets in which waiting for a long lease costs too much CPU time.
func isSmall(f *fleet) bool { return len(f.replicas()) <= 5 }

// grantTime returns how long aimedLockPath may still belong to a holder of an earlier cell.
func (f *fleet) grantTime() time.Duration {
	return healTime + 2*f.mirror.contenders.longestTerms().lease
}

// outsider is a remote client that lives for one step.
type outsider struct {
	*chubby.Client
	link    *link
	granted chan struct{} // closed when it has aimedLockPath
	work    *task
}

func (f *fleet) dialOutsider(id, host string, lease time.Duration) *outsider {
	m := f.newClientMachine(id, host, 0)
	o, options := &outsider{link: m.link, granted: make(chan struct{})}, f.dialOptions(m)
	options.SessionLease = lease
	f.mustCall("dial", func(ctx context.Context) (err error) {
		o.Client, err = chubby.Dial(ctx, options)
		return err
	})
	m.replica.missesMirror.Store(true) // The head would tell it of the next cell.
	return o
}

// startOutsider returns a client that asks for aimedLockPath, and then works for as long as it may.
func (f *fleet) startOutsider(lease time.Duration) *outsider {
	f.logf("the outsider has a lease of %v", lease)
	c, terms, o := f.mirror.contenders, lockTerms{lease: lease}, f.dialOutsider("outsider", outsiderHost, lease)
	c.noteTerms(terms)
	o.work = startTask(func(ctx context.Context) {
		if lock, err := o.Lock(ctx, aimedLockPath); err == nil {
			close(o.granted)
			c.workUntil(ctx, &hold{lock: lock, link: o.link, terms: terms, grantedAt: time.Now()})
		}
	})
	return o
}

// startHoldingOutsider returns an outsider that has its lock.
func (f *fleet) startHoldingOutsider(lease time.Duration) *outsider {
	o := f.startOutsider(lease)
	if !poll(f.grantTime(), 10*time.Millisecond, func() bool { return life.IsClosed(o.granted) }) {
		o.stop()
		f.fatalf("the outsider does not get a free lock")
	}
	return o
}

func (o *outsider) stop() {
	if o.work != nil {
		o.work.stop()
	}
	_ = o.Close() // Its cell may be gone.
}

// succeedOutsider lets a replica of the next cell take aimedLockPath. The contenders report an overlap.
func (f *fleet) succeedOutsider(next []*replica) {
	resume := f.pausePrograms() // saves CPU time
	defer resume()
	limit := f.grantTime()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if !poll(limit, time.Second, func() bool {
		p := pick(f.rng, next...).process.Load()
		return p != nil && p.node.WithLock(ctx, aimedLockPath, func(_ context.Context, l *chubby.Lock) error {
			f.mirror.contenders.workOnce(&hold{lock: l, link: p.link, terms: usualTerms, grantedAt: time.Now()})
			return nil
		}) == nil
	}) {
		f.fatalf("the next cell does not grant %s within %v", aimedLockPath, limit)
	}
}

// startSuccessors starts the replicas that follow a cell of that size. With Join, Expect needs as many.
func (f *fleet) startSuccessors(size int) []*replica {
	if f.config.noJoin {
		size = pick(f.rng, 1, 1, 2, 3, 3)
	}
	next := f.createReplicas(size, f.version)
	f.startAll(next)
	return next
}

// closeUnderFaults closes all replicas, while the outsider waits for a lock that one of them releases. Whenever the head
// gets closed, the next cell begins at once. It must have every write, and overlap with no holder and no reader.
func (f *fleet) closeUnderFaults() {
	old := f.replicas()
	leader := cmp.Or(f.findReplica(f.leaderStatus().ID), old[0])
	holder := f.holdUntilClose(pick(f.rng, leader, leader, f.anyReplica()))
	defer holder.stop()
	if f.wantedVoters() > 1 && !oneIn(f.rng, 4) { // The followers then serve these clients.
		for _, host := range []string{outsiderHost, readerHost} {
			f.net.Cut(host, leader.host)
			f.net.Cut(leader.host, host)
		}
	}
	waiter := f.startOutsider(pick(f.rng, defaultLease, 40*time.Second, 40*time.Second, time.Minute))
	defer waiter.stop()
	reader := f.dialOutsider("reader", readerHost, defaultLease)
	defer reader.stop()
	time.Sleep(time.Second + upTo(f.rng, renewalTime))
	f.noteMirrored()
	side := append(f.withSomeClients(old), waiter.link.replica, reader.link.replica)
	f.separate(side)

	limit := f.takeoverTime() + healTime
	ended := f.disturbClose(leader, side)
	defer func() { <-ended }()
	var next []*replica
	isClosed := func() bool { return f.mirror.head().Phase == closedHead }
	poll(healTime, 10*time.Millisecond, func() bool { return isClosed() || life.IsClosed(ended) })
	f.removeTrap()
	if isClosed() && f.config.noJoin { // With Join, the next cell would wait for the old addresses.
		next = f.startSuccessors(len(old))
		f.checkFreshRead(reader, f.awaitService(healTime, "after the head was closed", next))
	}
	<-ended
	f.removeReplicas(closed, old...)
	f.net.Delay(0, 0)
	f.repairAll()
	f.separate([]*replica{waiter.link.replica})
	if next != nil || isClosed() {
		f.countEvent("head closed under faults")
	} else {
		f.countEvent("head left open")
		if f.allowDataLoss(); !f.config.noJoin {
			f.mirror.contenders.excuse(everyHold)
		}
	}
	if next == nil {
		next = f.startSuccessors(len(old))
		f.awaitService(limit, "after the close", next)
	}
	if life.IsClosed(waiter.granted) {
		f.succeedOutsider(next)
	}
	waiter.stop()
	f.repairAll()
}

// holdUntilClose lets the replica hold aimedLockPath until a moment after its Close has begun.
func (f *fleet) holdUntilClose(r *replica) *task {
	p, holds, lastWork := r.process.Load(), make(chan struct{}), upTo(f.rng, 80*time.Millisecond)
	holder := startTask(func(ctx context.Context) {
		_ = p.node.WithLock(ctx, aimedLockPath, func(held context.Context, _ *chubby.Lock) error { // Close may fail the release.
			close(holds)
			<-held.Done()
			time.Sleep(lastWork)
			return nil
		})
	})
	if !poll(f.grantTime(), 100*time.Millisecond, func() bool { return life.IsClosed(holds) }) {
		holder.stop()
		f.fatalf("%s does not get %s", r, aimedLockPath)
	}
	return holder
}

// disturbClose begins to close all replicas, and injects faults at one moment of that. Followers that miss the store outlive
// the Raft leader, and followers whose responses are lost commit entries that the leader has not applied.
func (f *fleet) disturbClose(leader *replica, side []*replica) (ended <-chan struct{}) {
	followers := without(f.replicas(), leader)
	if oneIn(f.rng, 2) {
		f.net.Delay(200*time.Microsecond, 3*time.Millisecond)
	}
	missesStore := pick(f.rng, "never", "from the start", "from the start", "with the cut")
	if missesStore == "from the start" {
		f.cutFromStore(followers)
	}
	if oneIn(f.rng, 3) {
		f.setTrap(pick(f.rng, "", "", closedHead), pick(f.rng, 1, 8))
	}
	f.expectLateSaves()
	gap := pick(f.rng, 0, 0, 0, 5*time.Millisecond, 100*time.Millisecond)
	ended = f.beginStopping(shuffled(f.rng, f.replicas()), closed, gap)
	f.sleep(pick[time.Duration](f.rng, 5, 40, 40, 150, 300)*time.Millisecond + gap*time.Duration(len(followers)))
	if missesStore == "with the cut" {
		f.cutFromStore(followers)
	}
	if len(followers) > 1 && oneIn(f.rng, 5) {
		followers = shuffled(f.rng, followers)[:1]
	}
	lost := pick(f.rng, "responses", "responses", "responses", "requests", "both", "nothing")
	f.logf("between the Raft leader %s and %v, %s get lost", leader, followers, lost)
	for _, r := range followers {
		if lost == "responses" || lost == "both" {
			f.net.Cut(r.host, leader.host)
		}
		if lost == "requests" || lost == "both" {
			f.net.Cut(leader.host, r.host)
		}
	}
	if oneIn(f.rng, 5) {
		f.sleep(time.Second)
		f.net.Heal()
		f.separate(side)
	}
	return ended
}

// checkFreshRead fails the test if a client of the old cell reads something else than the next cell has just confirmed.
func (f *fleet) checkFreshRead(reader *outsider, confirmed []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	e, err := reader.Get(ctx, servedPath)
	if (err == nil || errors.Is(err, chubby.ErrNotFound)) && !slices.Equal(e.Data, confirmed) {
		f.errorf("the closed cell serves %q after the next one has confirmed %q", e.Data, confirmed)
	}
}

// takeOverUnderFaults lets a cell crash or, without Join, lose the store or freeze. At a moment between the death of its
// head and the next cell's first saves, a call of the store fails, the old cell's last writes arrive, and something else happens.
func (f *fleet) takeOverUnderFaults() {
	holder, old := f.startHoldingOutsider(pick(f.rng, defaultLease, defaultLease, 40*time.Second)), f.replicas()
	defer holder.stop()
	f.sleep(renewalTime)
	f.allowLossOfUnsaved()
	sprung, side := f.setTrap(deadHead, 16), []*replica{holder.link.replica}
	if !f.config.noJoin || oneIn(f.rng, 3) {
		f.removeReplicas(pick(f.rng, killed, powerCut), old...)
		f.separate(side)
	} else {
		side = append(f.withSomeClients(old), side...)
		f.separate(side)
		if f.cutFromStore(side); oneIn(f.rng, 3) {
			f.sleep(renewalTime)
			f.freeze(old)
		}
		f.changeTerms() // The head never hears of these terms.
	}
	f.startSuccessors(len(old))
	select {
	case caller := <-sprung:
		f.countEvent("takeover disturbed")
		f.sleep(pick(f.rng, time.Millisecond, 20*time.Millisecond, 200*time.Millisecond))
		pick(f.rng, takeoverEvents...)(f, caller)
	case <-time.After(f.takeoverTime() + healTime):
		f.fatalf("no replica takes the mirror over")
	}
	f.sleep(pick(f.rng, time.Second, 10*time.Second, 30*time.Second))
	f.cutFromStore(nil)
	f.freeze(nil)
	f.separate([]*replica{holder.link.replica})
	f.mirror.replacedAt = time.Now()
	f.awaitService(f.takeoverTime()+loadTime+healTime, "after the takeover", f.replicas())
	f.succeedOutsider(f.replicas())
	f.repairAll()
}

// takeoverEvents happen just after a call of a replica that takes the mirror over.
var takeoverEvents = []func(f *fleet, caller *replica){
	func(*fleet, *replica) {},
	func(f *fleet, _ *replica) { f.cutFromStore(nil); f.freeze(nil) }, // The old cell is back, behind its partition.
	func(f *fleet, caller *replica) { f.cutFromStore([]*replica{caller}) },
	func(f *fleet, caller *replica) { f.freeze([]*replica{caller}) },
	func(f *fleet, caller *replica) {
		f.stop(caller, pick(f.rng, killed, powerCut))
		f.startAll([]*replica{caller})
	},
}

// deleteHead ends the cell, and deletes only the head, as the manual advises after the loss of a secret. The next cell
// must have the keys, and outwait each saved lease, also one that is longer than the wait for an unknown head.
func (f *fleet) deleteHead() {
	holder, old := f.startHoldingOutsider(pick(f.rng, defaultLease, 100*time.Second, 2*time.Minute)), f.replicas()
	defer holder.stop()
	time.Sleep(grantSaveTime + upTo(f.rng, renewalTime))
	f.allowDataLoss()
	f.mirror.contenders.excuse(unsavedHolds())
	f.separate([]*replica{holder.link.replica})
	f.removeReplicas(pick(f.rng, closed, killed, powerCut), old...)
	time.Sleep(10 * time.Millisecond) // until the calls of the dead have arrived
	f.logf("the head is deleted")
	f.mirror.store.Edit(func(values memmirror.Values) { delete(values, headName) })
	f.noteHeadLost()
	next := f.startSuccessors(len(old))
	f.awaitService(healTime+hangTime, "after the head was deleted", next)
	f.succeedOutsider(next)
	f.repairAll()
}

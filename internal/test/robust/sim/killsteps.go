package sim

import (
	"context"
	"slices"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/life"
)

// With ReleaseOnCrash, a cell without Join is replaced as soon as all its voters have provably exited, and what it owes
// to others has ended. The fleet's remote clients always have sessions, whose leases would hide both a slow takeover
// and a promise that the head lacks. So these steps run without those clients.

// provedTakeoverTime is how soon the service has a new leader if nothing is owed, not counting Raft's timeouts.
const provedTakeoverTime = 2 * time.Second

// killSteps are the further steps of a fleet without Join that has ReleaseOnCrash.
var killSteps = []step{
	{name: "clean kill", fits: releasesOnCrash, take: (*fleet).killCleanly, noFaults: true},
	{name: "kill after news", fits: releasesOnCrash, take: (*fleet).killAfterNews, noFaults: true},
}

const (
	provedByMarks     = "takeover by marks"
	provedByLifelines = "takeover by lifelines"
	killedAfterGrant  = "kill after a grant"
	killedInMixedCell = "kill in a mixed cell"
)

// killEvents must each occur in a long run.
var killEvents = []string{provedByMarks, provedByLifelines, killedAfterGrant, killedInMixedCell}

// endDebts leaves one to three replicas, no remote client and no new lock-delay. It gives the head a minute to show that.
func (f *fleet) endDebts() {
	f.resizeTo(1 + f.rng.IntN(3))
	f.heal()
	f.stopClients()
	f.mirror.contenders.setTerms(usualTerms)
	time.Sleep(time.Second)
	poll(time.Minute, time.Second, f.isReadyForProofs)
	f.sleep(renewalTime)
}

// isReadyForProofs reports whether each replica would leave all proofs of its exit, and the head owes nothing.
func (f *fleet) isReadyForProofs() bool {
	roll, n := f.mirror.head().Roll, len(f.replicas())
	return roll.Stamp>>32 == f.leaderStatus().Term && len(roll.Voters) == n && roll.Owed == 0 &&
		!slices.ContainsFunc(f.processes(), func(p *process) bool {
			s := p.node.CrashStatus()
			return !s.Covered || len(s.Lifelines) != n-1
		})
}

// bringClientsBack starts the remote clients that endDebts has stopped.
func (f *fleet) bringClientsBack() {
	f.mustBecomeWhole()
	f.startClients()
}

// killCleanly kills a quorum of a well cell. Unless a replica survives, all restart in place.
func (f *fleet) killCleanly() {
	f.endDebts()
	all, isReady := f.replicas(), f.isReadyForProofs()
	victims, proof := all, provedByMarks
	if len(all) > 1 && !oneIn(f.rng, 3) {
		victims, proof = f.chooseVictims(all, len(all)-1), provedByLifelines
	}
	limit, epoch := provedTakeoverTime+2*f.slowestHeartbeat(), f.leaderStatus().Epoch
	f.allowDataLoss()
	f.stopAll(victims, killed)
	switch {
	case proof == provedByMarks || oneIn(f.rng, 3):
		f.startAll(victims)
	case oneIn(f.rng, 2):
		f.removeReplicas(killed, victims...)
		f.startReplicas(len(victims))
	default:
		f.removeReplicas(killed, victims...)
	}
	if began := time.Now(); isReady { // A lease or a lock-delay of an earlier step may still be owed.
		if !poll(limit, 20*time.Millisecond, func() bool {
			p := f.ledger.serviceLeader()
			return p != nil && p.node.Status().Epoch > epoch
		}) {
			f.fatalf("the service has no new leader %v after %d of %d replicas were killed", limit, len(victims), len(all))
		}
		f.logf("%s after %v, for %d of %d; the limit is %v", proof, time.Since(began), len(victims), len(all), limit)
		f.countEvent(proof)
	}
	f.bringClientsBack()
}

// killAfterNews kills replicas just after a grant or a change of members, of which the head may hear late or never.
// The next cell must overlap with no holder, and have every write.
func (f *fleet) killAfterNews() {
	f.endDebts()
	f.allowLossOfUnsaved()
	if oneIn(f.rng, 4) {
		f.mixInReplica()
	}
	remote := f.dialOutsider("outsider", outsiderHost, defaultLease)
	defer remote.stop()
	if oneIn(f.rng, 3) {
		f.changeMembers()
	} else {
		f.disturbHead()
	}
	all := f.replicas()
	victims := f.chooseVictims(all, pick(f.rng, len(all), len(all), max(len(all)-1, 1), 1+f.rng.IntN(len(all))))
	switch p := victims[0].process.Load(); f.rng.IntN(4) {
	case 0: // Only the contenders hold locks.
	case 1:
		defer f.seekAimedLock(p.node.Client, p.link).stop()
	default:
		remote.work = f.seekAimedLock(remote.Client, remote.link)
	}
	f.sleep(pick(f.rng, time.Millisecond, 20*time.Millisecond, time.Second))
	f.stopAll(victims, killed)
	f.restartApart(victims, remote.link.replica)
	f.awaitServiceAfterFaults("after the kill")
	f.succeedOutsider(f.replicas())
	remote.stop()
	f.repairAll()
	for _, r := range f.replicas() {
		if r.lacksReleaseOnCrash { // The votes of a mixed pair depend on its Raft leader, so it would not count as whole.
			f.startAll([]*replica{f.replacePod(r, closed)})
			f.awaitServiceAfterFaults("after the last replica without ReleaseOnCrash has closed")
		}
	}
	f.bringClientsBack()
}

// mixInReplica adds a replica without ReleaseOnCrash, which may take the place of another one.
func (f *fleet) mixInReplica() {
	f.countEvent(killedInMixedCell)
	old, r := f.anyReplica(), f.addReplica(&replica{version: f.version, lacksReleaseOnCrash: true})
	f.logf("%s lacks ReleaseOnCrash", r)
	f.startAll([]*replica{r})
	f.awaitReady(r)
	if n := len(f.replicas()); n > 3 || n == 3 && oneIn(f.rng, 2) {
		f.removeReplicas(closed, old)
	}
	f.sleep(15 * time.Second)
}

// disturbHead may delay or lose the next writes of the head.
func (f *fleet) disturbHead() {
	if oneIn(f.rng, 4) {
		f.cutFromStore(f.someReplicas())
	} else {
		f.setMirrorFault(pick(f.rng, mirrorWorks, mirrorReadOnly, mirrorReadOnly, mirrorDown, mirrorFlaky))
	}
}

// changeMembers closes a replica, or adds one and waits briefly for its vote. The head is disturbed meanwhile.
func (f *fleet) changeMembers() {
	if hasPeers(f) && oneIn(f.rng, 3) {
		f.disturbHead()
		f.removeReplicas(closed, f.anyReplica())
		return
	}
	r := f.startReplicas(1)[0]
	awaitMember := func(needsVote bool) {
		poll(2*time.Second, 5*time.Millisecond, func() bool {
			return slices.ContainsFunc(f.leaderStatus().Members, func(m chubby.Member) bool {
				return m.ID == r.id && (m.Voter || !needsVote)
			})
		})
	}
	awaitMember(false)
	f.disturbHead()
	awaitMember(true)
}

// seekAimedLock asks for aimedLockPath in a new session, and waits briefly for the grant. The holder works for as long as it may.
func (f *fleet) seekAimedLock(client *chubby.Client, l *link) *task {
	terms := lockTerms{pick(f.rng, defaultLease, defaultLease, 40*time.Second), pick(f.rng, 0, 0, 15*time.Second)}
	f.logf("%s asks for %s with %+v", l.replica, aimedLockPath, terms)
	c, granted := f.mirror.contenders, make(chan struct{})
	c.noteTerms(terms)
	work := startTask(func(ctx context.Context) {
		s, err := client.NewSession(ctx, chubby.SessionOptions{Lease: terms.lease}) // It ends with its client.
		if err != nil {
			return
		}
		if lock, err := s.Lock(ctx, aimedLockPath, chubby.LockDelay(terms.delay)); err == nil {
			close(granted)
			c.workUntil(ctx, &hold{lock: lock, link: l, terms: terms, grantedAt: time.Now()})
		}
	})
	if poll(time.Second, time.Millisecond, func() bool { return life.IsClosed(granted) }) {
		f.countEvent(killedAfterGrant)
	}
	return work
}

// restartApart repairs the store, and restarts the victims in place or in new pods. They never reach the remote
// client, and sometimes at first not the survivors.
func (f *fleet) restartApart(victims []*replica, remote *replica) {
	survivors := without(f.replicas(), victims...)
	isSplit, inPlace := len(survivors) > 0 && oneIn(f.rng, 2), !oneIn(f.rng, 4)
	f.repairAll()
	if f.separate([]*replica{remote}); isSplit {
		f.separate(append(survivors, remote))
	}
	for _, r := range victims {
		if !inPlace && oneIn(f.rng, 2) {
			r = f.replacePod(r, killed)
		}
		f.startAll([]*replica{r})
	}
	if isSplit {
		f.sleep(10 * time.Second)
		f.separate([]*replica{remote})
	}
}

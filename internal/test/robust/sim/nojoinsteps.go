package sim

import (
	"slices"
	"time"
)

// noJoinSteps are the steps that only a fleet without Join takes.
var noJoinSteps = []step{
	{name: "storm", fits: always, take: (*fleet).raiseStorm, noFaults: true},
	{name: "cell crashes", fits: always, take: (*fleet).crashCell, noFaults: true},
	{name: "cell closes", fits: always, take: (*fleet).closeCell, noFaults: true},
	{name: "cell cut off", fits: always, take: (*fleet).cutOffCell, noFaults: true},
	{name: "store fails", fits: always, take: (*fleet).failStore, noFaults: true},
	{name: "one voter reaches the store", fits: hasPeers, take: (*fleet).leaveStoreToOneVoter, noFaults: true},
	{name: "store access lost", fits: savesFirst, take: (*fleet).replacePausedCell, noFaults: true},
	{name: "store goes back", fits: always, take: (*fleet).setStoreBackUnderCell, noFaults: true},
	{name: "store loses the lease", fits: always, take: (*fleet).loseLease, noFaults: true},
	{name: "any size", fits: always, take: (*fleet).resize},
	{name: "Join added and dropped", fits: hasThreeVoters, take: (*fleet).addAndDropJoin, noFaults: true},
}

// sharedSteps names the elements of steps that need neither DNS nor Expect.
var sharedSteps = []string{
	"update", "update without Close", "version that crashes", "restart of all", "service leader dies", "far nonvoter",
	"replicas come and go", "update with surge", "blue and green", "green that crashes", "pods lost", "restart in place",
	"removed while cut off",
}

// stepsWithoutJoin has each step as often as seeds choose it.
func stepsWithoutJoin() []step {
	shared := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return !slices.Contains(sharedSteps, s.name) })
	return slices.Concat(shared, slices.Repeat(noJoinSteps, 3), slices.Repeat(aimedSteps, 4), slices.Repeat(noJoinSteps[:1], 9),
		slices.Repeat(killSteps, 6), slices.Repeat(killSteps[1:], 6))
}

func hasPeers(f *fleet) bool { return len(f.replicas()) > 1 }

// crashCell kills all replicas or a quorum of them, and starts any number of new ones.
func (f *fleet) crashCell() {
	f.sleep(5 * time.Second)
	lost := f.replicas()
	if oneIn(f.rng, 2) {
		lost = f.chooseVictims(lost, (f.wantedVoters()+1)/2)
	}
	f.allowDataLoss()
	f.removeReplicas(pick(f.rng, killed, powerCut), lost...)
	limit, survivors := f.takeoverTime()+resumeTime, len(f.replicas())
	if survivors > 0 {
		limit += rejoinTime
	}
	if survivors == 0 || oneIn(f.rng, 2) {
		f.startReplicas(f.drawSize() - survivors)
	}
	f.awaitService(limit, "after the crash", f.replicas())
}

// closeCell closes all replicas. Any number of new ones must continue at once, with every write.
func (f *fleet) closeCell() {
	f.sleep(5 * time.Second)
	f.removeReplicas(closed, f.replicas()...)
	f.backUpMirror(true)
	f.awaitService(resumeTime, "after all replicas have closed", f.startReplicas(f.drawSize()))
}

// cutOffCell takes the store from a quorum, which still grants locks for a while, or freezes that quorum. The replicas on
// the other side of a partition must replace it.
func (f *fleet) cutOffCell() {
	f.sleep(5 * time.Second)
	old, limit := f.replicas(), resumeTime
	if f.wantedVoters() >= 3 && oneIn(f.rng, 2) {
		old, limit = f.chooseVictims(old, f.wantedVoters()/2+1), limit+rejoinTime
	}
	f.allowLossOfUnsaved()
	side := f.withSomeClients(old)
	f.separate(side)
	if oneIn(f.rng, 4) {
		f.freeze(old)
	} else {
		f.cutFromStore(side)
	}
	limit += f.takeoverTime()
	f.changeTerms() // The head never hears of these terms.
	if len(old) == len(f.replicas()) || oneIn(f.rng, 2) {
		f.startReplicas(1 + f.rng.IntN(3))
	}
	f.awaitService(limit, "after the cell was cut off", without(f.replicas(), old...))
	f.sleep(20 * time.Second)
	f.repairAll()
}

// failStore makes the store fail for all. The cell must grant locks for its term, and continue when the store is back. Writes
// wait, unless Sync is relaxed. A replica that waits behind a partition must not count the outage.
func (f *fleet) failStore() {
	old, epoch, working := f.replicas(), f.leaderStatus().Epoch, f.term()*99/100-renewalTime-time.Second
	if oneIn(f.rng, 2) {
		waiting := f.createReplicas(1, f.version)
		f.separate(waiting)
		f.startAll(waiting)
	}
	f.sleep(5 * time.Second)
	fault, length := pick(f.rng, mirrorDown, mirrorHangs, mirrorReadOnly), upTo(f.rng, f.term()+f.takeoverTime())
	f.setMirrorFault(fault)
	time.Sleep(min(length, working))
	if !f.config.longLocks { // A longer lease or lock-delay that is granted now uses up a part of the term.
		if f.awaitLock(500*time.Millisecond, "while the term lasts", old); !savesFirst(f) {
			f.awaitService(500*time.Millisecond, "while the term lasts", old)
		}
	}
	if savesFirst(f) {
		f.checkWriteWaits(pick(f.rng, old...))
	}
	time.Sleep(length - working)
	f.setMirrorFault(mirrorWorks)
	limit := resumeTime
	if fault == mirrorHangs {
		limit += hangTime
	}
	if savesFirst(f) {
		limit += pieceRetryTime
	}
	f.awaitService(limit, "after the outage", old)
	f.sleep(10 * time.Second)
	f.repairAll()
	if f.heal(); f.leaderStatus().Epoch != epoch {
		f.fatalf("an outage of the store has ended the cell")
	}
}

// leaveStoreToOneVoter cuts all other replicas off from the store, for longer than the cell's term. The nonvoter of
// two replicas stands in as a voter would.
func (f *fleet) leaveStoreToOneVoter() {
	var voters []*replica
	for _, m := range f.leaderStatus().Members {
		if m.Voter || f.hasOneVoter() {
			voters = append(voters, f.findReplica(m.ID))
		}
	}
	f.cutFromStore(without(f.replicas(), pick(f.rng, voters...)))
	time.Sleep(f.term() + upTo(f.rng, 20*time.Second))
	f.awaitService(renewalTime+resumeTime, "while one voter reaches the store", f.replicas())
	f.repairAll()
}

// replacePausedCell takes the store from all replicas, as a changed password does. Once their cell has paused, a new
// replica must replace it, although its voters respond.
func (f *fleet) replacePausedCell() {
	f.allowDataLoss()
	f.cutFromStore(f.replicas())
	wait := f.takeoverTime() // Nobody counts the head down before the new replica does.
	time.Sleep(wait)
	f.awaitService(wait+hangTime+resumeTime, "beside a paused cell", f.startReplicas(1))
	f.sleep(10 * time.Second)
	f.repairAll()
}

// restoreMirror replaces the store's values by a random backup, or deletes them.
func (f *fleet) restoreMirror() backup {
	b := pick(f.rng, append(f.mirror.backups, backup{})...)
	f.logf("the store goes back to %s", b.values[headName])
	f.expectLateSaves()
	f.mirror.store.Restore(b.values)
	f.noteHeadLost()
	return b
}

// setStoreBackUnderCell restores a backup under a running cell, which must repair the store before a new replica behind a
// partition takes it. Only a closed head gives the cell no time for that.
func (f *fleet) setStoreBackUnderCell() {
	f.sleep(5 * time.Second)
	if f.restoreMirror().isClosed {
		time.Sleep(renewalTime + 100*time.Millisecond)
	}
	waiting := f.createReplicas(1, f.version)
	f.separate(waiting)
	f.startAll(waiting)
	time.Sleep(10 * time.Second)
	if s := waiting[0].process.Load().node.Status(); s.CellID != "" {
		f.fatalf("%s has begun a second cell", waiting[0])
	}
	f.repairAll()
	f.heal()
	f.crashCell()
}

// loseLease restores a backup while the cell is dead or cut off. This is the only step that allows two holders. The next
// cell must have the backup's keys, and the old replicas must join it.
func (f *fleet) loseLease() {
	old := f.replicas()
	f.allowLossOfUnsaved()
	f.mirror.contenders.excuse(everyHold)
	f.mirror.durability.endAfter(0)
	f.ledger.forgetDurable()
	if oneIn(f.rng, 2) {
		f.removeReplicas(pick(f.rng, killed, powerCut), old...)
	} else {
		defer f.ledger.forbidTwoLeaders()
		f.ledger.allowTwoLeaders()
		side := f.withSomeClients(old)
		f.separate(side)
		f.cutFromStore(side)
	}
	b := f.restoreMirror()
	if len(b.values) == 0 { // The next cell may begin another line, for which an earlier backup is no step back.
		f.mirror.backups = nil
	}
	f.mirror.saved = b.saved
	f.mirror.journal.setBack(b.journal)
	f.awaitService(f.takeoverTime()+resumeTime, "after the store went back", f.startReplicas(1+f.rng.IntN(3)))
	f.sleep(10 * time.Second)
	f.repairAll()
	f.heal()
}

// resize changes the number of replicas. Those that leave are closed together.
func (f *fleet) resize() { f.resizeTo(1 + f.rng.IntN(replicasMost)) }

func (f *fleet) resizeTo(want int) {
	all := shuffled(f.rng, f.replicas())
	if want > len(all) {
		f.awaitReady(f.startReplicas(want - len(all))...)
		return
	}
	f.stopFaults() // The replicas that stay must hear of those that leave.
	f.heal()
	f.removeReplicas(closed, all[want:]...)
}

// addAndDropJoin rolls out Join, and then removes it again. Without a partition, neither rollout may harm a key or a lock.
func (f *fleet) addAndDropJoin() {
	backups := f.mirror.backups // No replica without Join takes the running head of a cell with Join.
	f.version.expect = min(len(f.replicas()), votersMost)
	f.deployVersion(closed)
	f.heal()
	f.version.expect = 0
	f.deployVersion(closed)
	f.mirror.backups = backups
	f.heal()
	f.sleep(2 * renewalTime) // The rollout has ended when the head says that no member has Join.
	f.crashCell()
}

// stormEvents each replace the previous fault of their kind, and leave the other faults in place.
var stormEvents = []func(*fleet){
	func(f *fleet) { f.separate(f.withSomeClients(f.someReplicas())) },
	func(f *fleet) { f.cutFromStore(f.withSomeClients(f.someReplicas())) },
	func(f *fleet) {
		side := f.withSomeClients(f.someReplicas())
		f.separate(side)
		f.cutFromStore(pick(f.rng, side, without(f.machines(), side...)))
	},
	func(f *fleet) { f.freeze(f.someReplicas()) },
	func(f *fleet) {
		f.setMirrorFault(pick(f.rng, mirrorWorks, mirrorDown, mirrorHangs, mirrorReadOnly, mirrorFlaky, mirrorFlaky))
	},
	func(f *fleet) { f.removeReplicas(pick(f.rng, killed, powerCut), f.someReplicas()...) },
	func(f *fleet) {
		f.freeze(nil) // A frozen program cannot close its node.
		f.removeReplicas(closed, f.someReplicas()...)
	},
	func(f *fleet) {
		restarted := f.someReplicas()
		f.stopAll(restarted, killed)
		f.startAll(restarted)
	},
	func(f *fleet) { f.startReplicas(1) },
	func(f *fleet) { f.startReplicas(1 + f.rng.IntN(3)) },
	(*fleet).changeTerms,
	(*fleet).repairAll,
}

// someReplicas returns at least one replica, often with the Raft leader.
func (f *fleet) someReplicas() []*replica {
	all := f.replicas()
	return f.chooseVictims(all, 1+f.rng.IntN(len(all)))
}

// raiseStorm piles up random faults and changes of members. Some last long enough for a takeover.
func (f *fleet) raiseStorm() {
	f.allowLossOfUnsaved()
	for range 3 + f.rng.IntN(6) {
		if pick(f.rng, stormEvents...)(f); len(f.replicas()) == 0 {
			f.startReplicas(f.drawSize())
		}
		f.sleep(pick(f.rng, 100*time.Millisecond, 3*time.Second, 10*time.Second, 10*time.Second, f.takeoverTime()*3/2))
	}
	f.repairAll()
	f.awaitServiceAfterFaults("after the storm")
}

// awaitServiceAfterFaults allows for a cell that has just been replaced, and for a first read that hangs.
func (f *fleet) awaitServiceAfterFaults(when string) {
	f.mirror.replacedAt = time.Now()
	f.awaitService(f.takeoverTime()+loadTime+rejoinTime+resumeTime, when, f.replicas())
}

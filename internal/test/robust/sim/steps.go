package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/chubbygo/chubby"
)

// step is something that an operator does to a whole cell, or that happens to the cell. After each
// step the cell must heal.
type step struct {
	name string
	fits func(*fleet) bool
	take func(*fleet)
	// noFaults is set if the step uses up all failures that the cell tolerates, so that no
	// background fault may be added.
	noFaults bool
	// last is set if the step permanently breaks an assumption of the library, so that the cell
	// need not heal.
	last bool
}

var steps = []step{
	{name: "update", fits: always, take: func(f *fleet) { f.update(closed) }},
	{name: "update without Close", fits: bearsFailure, take: func(f *fleet) { f.update(killed) }},
	{name: "version that crashes", fits: bearsFailure, take: (*fleet).undoCrashingVersion},
	{name: "restart of all", fits: always, take: (*fleet).restartAll},
	{
		name:     "service leader dies",
		fits:     both(keepsItsLeader, both(releasesOnCrash, bearsFailure)),
		take:     (*fleet).killServiceLeader,
		noFaults: true,
	},
	{
		name:     "service leader dies under load",
		fits:     both(keepsItsLeader, bearsFailure),
		take:     (*fleet).killLeaderUnderLoad,
		noFaults: true,
	},
	{name: "crash loop", fits: mayCrashInPlace, take: (*fleet).crashWithoutLockDelay, noFaults: true},
	{name: "crash loop with lock-delay", fits: mayCrashInPlace, take: (*fleet).crashWithLockDelay, noFaults: true},
	{name: "switchovers", fits: hasOrder, take: (*fleet).switchServiceLeader, noFaults: true},
	{name: "sick candidates", fits: hasOrder, take: (*fleet).sickenAllButOne, noFaults: true},
	{name: "far nonvoter", fits: always, take: (*fleet).addFarNonvoter, noFaults: true},
	{name: "replicas come and go", fits: hasThreeVoters, take: (*fleet).churnReplicas},
	{name: "witness added or dropped", fits: hasTwoVoters, take: (*fleet).toggleWitness},

	{name: "update with surge", fits: isDeployment, take: (*fleet).updateWithSurge, noFaults: true},
	{name: "missing image", fits: isDiskless, take: (*fleet).undoMissingImage},
	{name: "keys deleted", fits: isDiskless, take: (*fleet).fillAndDeleteKeys},
	{name: "scaling", fits: isDiskless, take: (*fleet).scaleReplicas, noFaults: true},
	{name: "blue and green", fits: isDiskless, take: (*fleet).switchToGreen, noFaults: true},
	{name: "green that crashes", fits: isDiskless, take: (*fleet).dropCrashingGreen, noFaults: true},
	{name: "pods lost", fits: both(isDiskless, bearsFailure), take: (*fleet).losePods, noFaults: true},
	{name: "most pods lost", fits: isDeployment, take: (*fleet).loseMostPods, noFaults: true},
	{name: "restart in place", fits: isDeployment, take: (*fleet).restartSomePods, noFaults: true},
	{name: "cached name", fits: both(isDeployment, hasRoom), take: (*fleet).restartBehindCachedName, noFaults: true},
	{name: "same revision", fits: both(isDiskless, lacksMirror), take: (*fleet).repeatRevision, noFaults: true},
	{name: "zone outage", fits: both(ignoresZones, hasNoSecret), take: (*fleet).loseZones, noFaults: true},
	{name: "each zone lost", fits: spreadsVotes, take: (*fleet).loseEachZone, noFaults: true},
	{name: "removed while cut off", fits: isDeployment, take: (*fleet).cutOffReplica, noFaults: true},

	{name: "member added", fits: both(hasDisks, hasRoom), take: (*fleet).addMember},
	{name: "member removed", fits: both(hasDisks, hasThreeVoters), take: (*fleet).removeAnyMember},
	{name: "new machine", fits: hasDisks, take: (*fleet).moveMember},
	{name: "disk lost", fits: both(hasDisks, bearsFailure), take: (*fleet).loseDisk, noFaults: true},
	{name: "spare takes a place", fits: both(replacesByItself, bearsFailure), take: (*fleet).useSpare, noFaults: true},
	{name: "most disks lost", fits: hasDisks, take: (*fleet).loseMostDisks, noFaults: true},
	{name: "old volume back", fits: both(hasDisks, bearsFailure), take: (*fleet).returnOldVolume, noFaults: true},
	{name: "stranger at an address", fits: hasDisks, take: (*fleet).admitStranger, noFaults: true},
	{name: "two pods of one name", fits: both(replacesByItself, bearsFailure), take: (*fleet).startTwins, noFaults: true},

	{name: "flapping line", fits: hasWitness, take: (*fleet).flapLine, noFaults: true},
	{name: "late packets", fits: hasWitness, take: (*fleet).delayPackets, noFaults: true},
	{name: "staggered connections", fits: both(hasWitness, hasDisks), take: (*fleet).rebootWithLostSYN, noFaults: true},
	{name: "register deleted", fits: hasWitness, take: (*fleet).deleteRegister, noFaults: true},
	{name: "read-only credentials", fits: both(hasWitness, hasDisks), take: (*fleet).denyWrites, noFaults: true},
	{name: "old disk starts first", fits: both(hasWitness, hasDisks), take: (*fleet).startOldDisk, noFaults: true},
	{name: "store set back", fits: both(hasWitness, hasDisks), take: (*fleet).setStoreBack, noFaults: true, last: true},
}

func always(*fleet) bool             { return true }
func isDiskless(f *fleet) bool       { return f.config.diskless() }
func isDeployment(f *fleet) bool     { return isDiskless(f) && hasThreeVoters(f) }
func lacksMirror(f *fleet) bool      { return f.mirror == nil }
func hasDisks(f *fleet) bool         { return !f.config.diskless() }
func hasNoSecret(f *fleet) bool      { return !f.config.secret }
func hasRoom(f *fleet) bool          { return len(f.replicas()) < 5 }
func hasTwoVoters(f *fleet) bool     { return len(f.replicas()) == 2 }
func hasThreeVoters(f *fleet) bool   { return len(f.replicas()) >= 3 }
func hasWitness(f *fleet) bool       { return hasTwoVoters(f) && f.version.witness }
func bearsFailure(f *fleet) bool     { return hasThreeVoters(f) || hasWitness(f) }
func replacesByItself(f *fleet) bool { return f.version.autoReplace > 0 }

func both(a, b func(*fleet) bool) func(*fleet) bool {
	return func(f *fleet) bool { return a(f) && b(f) }
}

func (f *fleet) update(how ending) {
	f.newVersion()
	f.deployVersion(how)
}

// updateWithSurge is the default rolling update of a Deployment, with maxSurge and maxUnavailable
// at 25 %.
func (f *fleet) updateWithSurge() {
	n := len(f.replicas())
	f.newVersion()
	f.rollOut(n, strategy{surge: pick(f.rng, (n+3)/4, n), unavailable: n / 4, ending: closed})
}

// undoCrashingVersion rolls out a version that dies within seconds, and then the one before it.
func (f *fleet) undoCrashingVersion() {
	good, n := f.version, len(f.replicas())
	bad := good
	bad.crashAfter = upTo(f.rng, 5*time.Second)
	if hasDisks(f) {
		r := f.anyReplica()
		f.stop(r, closed)
		r.version = bad
		f.startAll([]*replica{r})
		f.sleep(time.Minute)
		f.restart(r, killed, good)
		return
	}
	// The pods that crash use up the failures that the cell tolerates.
	f.stopFaults()
	s := f.oneByOne(closed)
	f.version = bad
	f.rollOutFor(20*time.Second+upTo(f.rng, 40*time.Second), n, s)
	f.version = good
	f.rollOut(n, s)
}

func (f *fleet) undoMissingImage() {
	n, s := len(f.replicas()), f.oneByOne(closed)
	f.version.missing = true
	f.rollOutFor(upTo(f.rng, 20*time.Second), n, s)
	f.maybeTestPromise()
	f.version.missing = false
	f.rollOut(n, s)
}

// restartAll stops all replicas together and restarts them. A diskless cell comes back empty, unless it has a mirror.
func (f *fleet) restartAll() {
	all, how := f.replicas(), pick(f.rng, closed, killed, powerCut)
	if isDiskless(f) {
		if lacksMirror(f) || how != closed || f.faults != nil {
			f.allowDataLoss()
		}
		f.removeReplicas(how, all...)
		all = f.createReplicas(len(all), f.version)
	} else {
		f.stopAll(all, how)
	}
	for _, r := range shuffled(f.rng, all) {
		f.sleep(2 * time.Second)
		f.startAll([]*replica{r})
	}
}

func (f *fleet) toggleWitness() {
	f.version.witness = !f.version.witness
	f.deployVersion(closed)
	f.maybeTestPromise()
	if f.version.witness && f.recoveredWithoutWitness {
		f.healWithCures() // the register may still hold the previous cell's value
	}
	if !f.version.witness && oneIn(f.rng, 2) {
		f.addReplicas(1)
		f.maybeTestPromise()
		f.adjustExpect()
	}
}

// addReplicas starts n more replicas together.
func (f *fleet) addReplicas(n int) {
	made := f.createReplicas(n, f.version)
	f.startAll(made[1:])
	f.bringUp(made[0])
	f.awaitReady(made...)
}

// scaleReplicas changes the number of pods, sometimes after scaling far up first. The removed pods
// are closed together.
func (f *fleet) scaleReplicas() {
	sizes := []int{pick(f.rng, 2, 3, 3, 3, 4, 5, 7)}
	if !f.config.secret && oneIn(f.rng, 5) {
		sizes = []int{pick(f.rng, 12, 16), pick(f.rng, 3, 9)}
	}
	for _, want := range sizes {
		all := f.replicas()
		if want > len(all) {
			f.addReplicas(want - len(all))
			continue
		}
		if oneIn(f.rng, 2) {
			all = shuffled(f.rng, all)
		}
		f.removeReplicas(closed, all[want:]...)
		f.maybeTestPromise()
	}
	f.adjustExpect()
}

// adjustExpect rolls out another Expect if the present one does not suit the number of replicas.
func (f *fleet) adjustExpect() {
	n := len(f.replicas())
	if !f.config.expect || f.version.expect <= n && (2*f.version.expect > n || f.version.expect == votersMost) {
		return
	}
	f.heal()
	f.countEvent("Expect changed")
	f.version.expect = min(n, votersMost)
	f.deployVersion(closed)
}

// switchToGreen starts a second Deployment, and deletes the first when all new pods are ready.
func (f *fleet) switchToGreen() {
	blue := f.replicas()
	f.newVersion()
	f.addReplicas(len(blue))
	f.sleep(pick(f.rng, time.Millisecond, 10*time.Second))
	f.removeReplicas(closed, blue...)
	f.maybeTestPromise()
}

// dropCrashingGreen starts a second Deployment whose pods die within seconds, and deletes it again.
func (f *fleet) dropCrashingGreen() {
	bad := f.version
	bad.crashAfter = upTo(f.rng, 5*time.Second)
	green := f.createReplicas(len(f.replicas()), bad)
	f.startAll(green)
	time.Sleep(10*time.Second + upTo(f.rng, 30*time.Second))
	if err := f.checkCellTakesWrites(); err != nil {
		f.fatalf("the pods that do not crash take no write: %v", err)
	}
	f.removeReplicas(closed, green...)
}

// losePods loses one pod every 20 s. Each pod is replaced at once.
func (f *fleet) losePods() {
	for range 1 + f.rng.IntN(3) {
		next := time.Now().Add(20 * time.Second)
		r := f.replacePod(f.chooseVictims(f.replicas(), 1)[0], pick(f.rng, killed, powerCut))
		f.sleep(2 * time.Second)
		f.startAll([]*replica{r})
		time.Sleep(time.Until(next))
		if !r.isAvailable(0) {
			f.fatalf("%s replaces a lost pod, and is not ready after 20 s", r)
		}
	}
}

// loseMostPods destroys the quorum, so that the pods must bootstrap a new cell. Sometimes one of
// the new pods never gets a process.
func (f *fleet) loseMostPods() {
	f.allowDataLoss()
	lost := f.chooseVictims(f.replicas(), f.wantedVoters()/2+1)
	f.removeReplicas(pick(f.rng, killed, powerCut), lost...)
	made := f.createReplicas(len(lost), f.version)
	made[0].version.missing = oneIn(f.rng, 2)
	f.startAll(made)
	if made[0].version.missing {
		f.healWithCures()
	}
}

func (f *fleet) addMember() {
	f.addReplicas(1)
	f.adjustExpect()
}

func (f *fleet) removeAnyMember() {
	f.removeMember(f.anyReplica())
	f.maybeTestPromise()
	f.adjustExpect()
}

// removeMember removes a member that runs, or that the operator has just stopped.
func (f *fleet) removeMember(r *replica) {
	if oneIn(f.rng, 3) {
		f.stop(r, closed)
	}
	r.removed.Store(true)
	f.retryOperatorCall("remove "+r.id, func(ctx context.Context, n *chubby.Node) error {
		err := n.RemoveMember(ctx, r.id)
		if errors.Is(err, chubby.ErrNotFound) {
			return nil // an earlier call did it
		}
		return err
	})
	f.removeReplicas(closed, r)
}

// moveMember gives a new machine a vote, and removes an old one.
func (f *fleet) moveMember() {
	old := f.anyReplica()
	f.addReplicas(1)
	f.removeMember(old)
	f.maybeTestPromise()
}

// loseDisk restarts a member with an empty disk. The operator replaces the member at once, leaves
// that to AutoReplace, or follows the advice of chubby status.
func (f *fleet) loseDisk() {
	r := f.anyReplica()
	f.stop(r, powerCut)
	r.disk = f.newDisk(f.rng.Int())
	f.sleep(5 * time.Second)
	f.startAll([]*replica{r})
	switch {
	case oneIn(f.rng, 2):
		f.replaceMember(r)
		f.maybeTestPromise()
	case !replacesByItself(f):
		f.healWithCures()
	}
}

// useSpare loses a machine permanently while a nonvoter is available.
func (f *fleet) useSpare() {
	voters := f.replicas()
	spare := &replica{version: f.version}
	spare.spare.Store(true)
	f.addReplica(spare)
	f.bringUp(spare)
	f.heal()
	lost := pick(f.rng, voters...)
	f.removeReplicas(powerCut, lost)
	if len(voters)%2 == 0 && len(voters) > 2 {
		// With an even number of voters, AutoReplace gives no spare a vote.
		f.removeMember(lost)
		f.retryOperatorCall("promote "+spare.id, func(ctx context.Context, n *chubby.Node) error {
			return n.AddVoter(ctx, spare.id, spare.addr())
		})
	}
	hasVote := func() bool {
		return slices.ContainsFunc(f.leaderStatus().Members, func(m chubby.Member) bool {
			return m.ID == spare.id && m.Voter
		})
	}
	if !f.awaitCondition(hasVote) {
		f.fatalf("%s is lost, and the spare %s has no vote after %v", lost, spare, healTime)
	}
	spare.spare.Store(false)
	f.maybeTestPromise()
}

// loseMostDisks destroys the quorum permanently. In a pair, the node that ran alone loses its disk.
func (f *fleet) loseMostDisks() {
	all := shuffled(f.rng, f.replicas())
	lost := all[:(len(all)+1)/2]
	if hasWitness(f) {
		f.stop(all[1], closed)
		if err := f.checkCellTakesWrites(); err != nil {
			f.fatalf("%s was closed, and the other node does not go on: %v", all[1], err)
		}
	}
	f.allowDataLoss()
	f.stopAll(lost, powerCut)
	f.startAll(without(all, lost...))
	f.healWithCures()
}

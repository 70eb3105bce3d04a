package sim

import (
	"context"
	"time"

	"github.com/chubbygo/chubby"
)

// flapLine breaks the connection between the two nodes several times.
func (f *fleet) flapLine() {
	for range 1 + f.rng.IntN(5) {
		f.net.Partition([]string{f.anyReplica().host})
		f.sleep(2 * time.Second)
		f.net.Heal()
		f.sleep(2 * time.Second)
	}
	f.lastLoss = time.Now()
	f.maybeTestPromise()
}

// delayPackets cuts the network between the two nodes, once or several times. Most cuts also hit the
// way from one or both nodes to the store, whose packets then arrive after the fault is over. Then the
// operator acts on a promise.
func (f *fleet) delayPackets() {
	defer f.register.clearFaults()
	// The store stays below a second, because the manual promises less for a slower store.
	f.register.setFaults(pick(f.rng, 20*time.Millisecond, 200*time.Millisecond, 800*time.Millisecond), 0)
	pair := shuffled(f.rng, f.replicas())
	offline := pair[:pick(f.rng, 0, 1, 1, 1, 2)]
	cuts, longest := 1, pick(f.rng, 1500*time.Millisecond, 5*time.Second, 17*time.Second)
	if oneIn(f.rng, 3) {
		cuts, longest = 2+f.rng.IntN(4), time.Second
	}
	for range cuts {
		f.sleep(600 * time.Millisecond)
		lasts := 150*time.Millisecond + upTo(f.rng, longest)
		f.logf("the nodes cannot reach each other for %v, and %v cannot reach the store", lasts, offline)
		for _, r := range offline {
			// If this outage begins later, it can hit a write whose read has got through.
			from := time.Now().Add(upTo(f.rng, pick(f.rng, time.Millisecond, time.Second)))
			r.storeOutage.Store(&outage{from, time.Now().Add(lasts)})
		}
		f.net.Partition([]string{pair[0].host})
		time.Sleep(lasts)
		f.net.Heal()
	}
	f.lastLoss = time.Now()
	f.awaitLastingPromise(f.pairStatusLag() + upTo(f.rng, pick(f.rng, time.Millisecond, 4*time.Second, latenessMax)))
	f.register.clearFaults()
	f.actOnPromise("the status of both nodes", 1, f.chooseVictims(pair, 1))
}

// pairStatusLag is how long the status of a pair may allow a failure that the register would not.
func (f *fleet) pairStatusLag() time.Duration { return max(2*time.Second, f.noticeTime()) }

// awaitLastingPromise waits until the status of both nodes has allowed a failure for d without a break.
// Meanwhile the status must not contradict the register for longer than pairStatusLag.
func (f *fleet) awaitLastingPromise(d time.Duration) {
	deniedAt, rightAt := time.Now(), time.Now()
	lasts := func() bool {
		allowed := f.leaderStatus().Tolerated > 0
		for _, p := range f.processes() {
			allowed = allowed && p.node.Status().Ready
		}
		if !allowed {
			deniedAt = time.Now()
		}
		holders := f.register.holders()
		if !allowed || len(holders) == 2 {
			rightAt = time.Now()
		} else if wrong := time.Since(rightAt); wrong > f.pairStatusLag() {
			f.fatalf("for %v the status has allowed a failure, and the register names only %v", wrong, holders)
		}
		return time.Since(deniedAt) >= d
	}
	if !poll(healTime+d, 50*time.Millisecond, lasts) {
		f.fatalf("the fault is over, and the status does not allow a failure for %v without a break", d)
	}
}

// rebootWithLostSYN cuts the power of one node. When the node returns, one of its connections opens a
// second later than the others. Soon after the node is ready, the operator kills its peer.
func (f *fleet) rebootWithLostSYN() {
	pair := shuffled(f.rng, f.replicas())
	if oneIn(f.rng, 2) {
		defer f.pausePrograms()() // Responses to writes would hide that the heartbeats get none.
	}
	f.stop(pair[0], powerCut)
	time.Sleep(2*time.Second + upTo(f.rng, 3*time.Second))
	f.dialsUntilLoss.Store(1 + f.rng.Int64N(8))
	f.startAll(pair)
	f.awaitReady(pair[0])
	f.dialsUntilLoss.Store(0)
	f.sleep(time.Second)
	f.actOnPromise("WaitReady", 1, pair[1:])
}

// deleteRegister deletes the witness's value, as the docs demand after its store was restored.
func (f *fleet) deleteRegister() {
	f.register.replaceValue(nil)
	time.Sleep(15 * time.Second) // the Raft leader reads the register every 10 s
	f.maybeTestPromise()
}

// denyWrites restarts a node with credentials that can only read the register.
func (f *fleet) denyWrites() {
	r := f.anyReplica()
	f.stop(r, closed)
	r.readOnly.Store(true)
	f.startAll([]*replica{r})
	time.Sleep(healTime)
	f.testPromise(verdictPromise, nil)
	f.healWithCures()
	r.readOnly.Store(false)
}

// startOldDisk stops both nodes, rolls one disk back to a copy from earlier terms, and starts that
// node first. The other disk has all writes, and the register knows of a later term.
func (f *fleet) startOldDisk() {
	pair := shuffled(f.rng, f.replicas())
	old, other := pair[0], pair[1]
	f.stop(old, closed)
	copied := old.disk.Copy()
	f.startAll(pair)
	f.heal()
	for _, to := range []*replica{other, old, other, old} {
		f.retryOperatorCall("hand the cell to "+to.id, func(ctx context.Context, n *chubby.Node) error {
			return n.TransferLeadership(ctx, to.id)
		})
	}
	f.restart(other, closed, f.version)
	f.heal()
	f.stopAll(pair, killed)
	old.disk = copied
	old.setBack.Store(true)
	f.startAll([]*replica{old})
	f.sleep(10 * time.Second)
	f.startAll(pair)
	f.healWithCures()
}

// setStoreBack rolls back the witness's store while one node continues alone, and starts the other
// node behind a broken connection. Both nodes may lead for a moment. Then the first node reads the
// register, and stops.
func (f *fleet) setStoreBack() {
	pair := shuffled(f.rng, f.replicas())
	backup, _, _ := f.register.Load(context.Background()) // cannot fail, because the background faults are off
	f.stop(pair[1], killed)
	if err := f.checkCellTakesWrites(); err != nil {
		f.fatalf("%s was killed, and the other node does not go on: %v", pair[1], err)
	}
	f.ledger.allowTwoLeaders()
	f.net.Partition([]string{pair[0].host})
	f.register.replaceValue(backup)
	f.startAll(pair)
	time.Sleep(30 * time.Second)
	writers := 0
	for _, p := range f.processes() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		if f.ledger.writeOnce(ctx, p) == nil {
			writers++
		}
		cancel()
	}
	if writers > 1 {
		f.fatalf("30 s after the store was set back, both nodes take writes")
	}
}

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

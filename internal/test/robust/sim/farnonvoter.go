package sim

import (
	"context"
	"time"

	"github.com/chubbygo/chubby"
)

// roundTripMax is the longest round trip at which docs/tuning.md promises that a holder keeps its
// lock with default options.
const roundTripMax = 300 * time.Millisecond

// addFarNonvoter adds a nonvoter behind a slow connection, and removes it again. The nonvoter must
// become ready, keep a lock for two leases, and write.
func (f *fleet) addFarNonvoter() {
	// In a busy cell, log entries fill the gaps between the heartbeats. So an idle cell is harder.
	if !oneIn(f.rng, 4) {
		resume := f.pausePrograms()
		defer resume()
	}
	r := &replica{version: f.version}
	r.spare.Store(true)
	f.addReplica(r)
	roundTrip := pick(f.rng, roundTripMax, roundTripMax-upTo(f.rng, roundTripMax/3))
	if oneIn(f.rng, 3) {
		f.logf("%s is a nonvoter with round trips of %v", r, roundTrip)
		f.net.Distance(r.host, roundTrip/2)
	} else {
		// This is harder: the nonvoter's calls also wait for a slow quorum check among the voters.
		f.logf("%s is a nonvoter, and all round trips take %v", r, roundTrip)
		f.net.Delay(roundTrip/2, roundTrip/2)
		defer f.net.Delay(0, 0)
	}
	f.startAll([]*replica{r})
	f.awaitReady(r)
	if err := f.holdLockAndWrite(r.process.Load()); err != nil {
		f.fatalf("%s, a nonvoter with round trips of %v: %v", r, roundTrip, err)
	}
	f.removeMember(r)
}

// holdLockAndWrite holds a lock for two leases, and then writes. It returns an error if the process
// loses the lock, or if a call fails.
func (f *fleet) holdLockAndWrite(p *process) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*defaultLease+10*time.Second)
	defer cancel()
	return p.node.WithLock(ctx, "/far", func(held context.Context, _ *chubby.Lock) error {
		if pause(held, 2*defaultLease); held.Err() != nil {
			return context.Cause(held)
		}
		return f.ledger.writeOnce(held, p)
	})
}

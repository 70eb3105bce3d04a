package head

import (
	"maps"
	"slices"
	"sync"

	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/state/command"
)

// This file tracks the promises that a term has admitted, and that its state may still lack; see steps 2 and 11 of the
// argument. Waiting for an idle log instead would never end in a busy cell.

// pledge is the promise of one command.
type pledge struct {
	promise
	replica string // the server in whose process the command opens a session, if any
}

// pledgeOf returns the zero pledge for a command that promises nothing.
func pledgeOf(raw []byte) pledge {
	lease, delay := command.Promises(raw)
	p := pledge{promise: promise{millis(lease), millis(delay)}}
	if lease > 0 {
		p.replica = command.OpeningReplica(raw)
	}
	return p
}

// addTo returns owed, raised by the part of p that can outlive these voters.
func (p pledge) addTo(owed promise, voters []string) promise {
	owed.delay = max(owed.delay, p.delay)
	if p.lease > 0 && !slices.Contains(voters, p.replica) {
		owed.lease = max(owed.lease, p.lease, cache.LeaderLease)
	}
	return owed
}

// Pledges are the promises of one log entry. The zero value has none.
type Pledges []pledge

// openPledges counts a term's pledges from before Admit decides until Settle. It is safe for concurrent use.
type openPledges struct {
	mu     sync.Mutex
	counts map[pledge]int
}

func (o *openPledges) add(p pledge, n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.counts[p] += n; o.counts[p] == 0 {
		delete(o.counts, p)
	}
}

// list must be called before the state is read. Then each admitted promise is in the list or in that state.
func (o *openPledges) list() []pledge {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.counts))
}

// Settle says that Root has the entry of these pledges, or that the entry has certainly failed.
func (t *Term) Settle(pledges Pledges) {
	for _, p := range pledges {
		t.open.add(p, -1)
	}
}

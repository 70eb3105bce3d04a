// Package cache is the protocol of the consistent cache (Chubby §2.7). A client may read an entry from its memory without asking,
// because the cell leader has the client drop the entry before anybody changes it.
//
// The package is pure. [Registry] is the leader's side and [Store] the client's; their callers own the clocks, the network, the log
// and the state. argument.go argues why a cached read is linearizable.
package cache

import "time"

const (
	// ClientLease is how long a client may use its cache, counted from the sending of a call that the leader granted.
	ClientLease = 1500 * time.Millisecond
	// LeaderLease is how long the leader waits for the client, counted from the receipt of that call: longer by more than
	// two clocks can differ that are each within 1 %.
	LeaderLease = ClientLease + ClientLease/100 + 200*time.Millisecond
	// patience is how long an invalidation may be on its way before its client's lease is not renewed any more. With it
	// nobody waits for a client longer than LeaderLease + patience, which is below 2 s.
	patience = 250 * time.Millisecond
)

// Member is set in the number of a client that is a member of the cell. No session has it in its number.
//
// What a member caches is over before another leader can be elected: see argument.go.
const Member uint64 = 1 << 63

// memberPatience is patience for a member: which part of its lease.
const memberPatience = 3

// Lease names one unbroken time in which a client may cache. The zero Lease is none.
type Lease struct {
	Term uint64 // of the leader that granted it
	ID   uint64 // within the term; ascending. 0 = none in this term
}

// newer reports whether l was granted after m.
func (l Lease) newer(m Lease) bool { return l.Term > m.Term || l.Term == m.Term && l.ID > m.ID }

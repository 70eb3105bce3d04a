// Package nearcache serves reads from memory. The responses are linearizable, as if the Raft leader
// had been asked. The package runs the reader's side of the protocol in internal/protocol/cache,
// which has the argument.
//
// It owns the link to the Raft leader: the choice of the peer, the lease, and the poll for entries
// to drop. It has two users, remote Clients and members of the cell. [Leader] and [Config] hide
// their differences: how the leader is found and asked, how long a lease is, and where the contents
// of an entry come from.
package nearcache

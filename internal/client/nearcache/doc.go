// Package nearcache answers reads from memory. The answers are linearizable, as if the cell leader
// had been asked. The package runs the reader's side of the protocol in internal/protocol/cache,
// where the argument stands.
//
// It owns the link to the cell leader: the choice of the peer, the lease, and the poll for entries
// to drop. It has two users, dialled Clients and members of the cell. [Leader] and [Config] hide
// their differences: how the leader is found and asked, how long a lease is, and where the contents
// of an entry come from.
package nearcache

// Package cell defines what a Client needs of its cell, and serves reads from a state.
//
//	cell   the interface, which a Node and the connections of a remote Client implement
//	query  the response of a state to a query, and the check of the caller's rights
//	locks  the response to a question about the state of locks
//
// The package owns nothing and has no goroutine. Commands pass the interface encoded, and queries
// and responses as values of package wire. So a Client need not know which implementation it uses.
//
// Ask is the only place where a read meets a state, and it is pure. So a member gives a remote
// client the same response as its own callers, and the ACLs that decide are those of the very state
// that is read.
package cell

// Package cell defines what a Client needs of its cell, and answers reads from a state.
//
//	cell   the interface, which a Node and the connections of a dialled Client implement
//	query  the answer of a state to a query, and the check of the caller's rights
//	locks  the answer to a question about the state of locks
//
// The package owns nothing and has no goroutine. Commands pass the interface encoded, and queries
// and answers as values of package wire. So a Client need not know which implementation it uses.
//
// Ask is the only place where a read meets a state, and it is pure. So a member gives a dialled
// client the same answer as its own callers, and the ACLs that decide are those of the very state
// that is read.
package cell

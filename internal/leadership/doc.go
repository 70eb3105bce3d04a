// Package leadership is what the leader of a cell does in its term, and nobody else may: it proves that it still leads, says which
// commands may enter the log, counts the leases of sessions and of what clients cache, and changes the members.
//
//	term              one term, from its barrier to its end, and who does what in it
//	confirm           the proof that this node leads, on which everything else rests
//	admit, caches     which commands may be proposed now, by the cell's limits and by what clients cache
//	leases            when sessions, lock-delays and holdings end
//	changes, handover, repair  members that come, go and get a vote, and who leads next
//	raise, audit      the feature level, and whether all members have the same state
//
// A [Term] owns its goroutines, its clocks and all that it remembers; they end with it, and the next one begins with the
// state alone. So there is nothing that a former term could leave behind but commands in the log, and those that depend on
// the term name it and are void in another.
//
// What crosses the border: [Node] is what a term works with, most of it the node's [Log]. A command on its way into the log
// passes an [Entry] of the term, which lets it go, has it wait, or refuses it; a [Admission] is all that the command keeps of that.
// Package member asks the term in the place of the node's callers and of other members, and decides which term that is.
package leadership

package pace

// # Who is refused under overload
//
// Callers that write faster than the cell can wait, up to a point; beyond it the next is refused at once, with
// ErrOverloaded. Without that each would wait longer than it can, and the cell would carry out what nobody waits for
// any more.
//
// A node counts all calls that are on their way from its callers, dialled clients' included (Calls), and a dialled
// Client counts its own; a call is counted before it waits for anything, its session's window of 1,024 included. The
// rule looks at the work ahead: there may be as many as were done in the last quarter of a second, at the pace of the
// last second.
//
// A refused caller may believe that nothing was done. It is refused before the call's first attempt, so there is no
// copy of the command anywhere. A dialled client's call passes its member's at each attempt; if an earlier one may have
// been executed, the client asks again (see internal/client). The limits PendingCommands and PendingBytes are met by
// each attempt; there a refusal ends the call only if none of its attempts had an unknown outcome, else it asks again
// until the state machine answers.
//
// Nobody is refused needlessly. Fewer than 1,024 calls refuse nobody, however slow the cell is. While the pace is
// unknown, as at the beginning of a burst, there may be 5,120. An election is no pace: nothing moves, and who waits
// meanwhile is served soon after it. For 10 s a pace is remembered, so that the next long queue holds a second's work
// at most until it has a pace of its own. Otherwise an overload in which some wait in vain renews itself: they leave
// together, the queue is short, and as many as in the beginning take their place.
//
// A dialled Client learns what its member takes. A refusal says that it took what else is on its way from there
// (Calls.Refuse): so many may run, and with every sixteenth answer one more asks whether there is more room, until a
// second has passed without a refusal. Without that most calls would go to the member to be refused, which costs the
// member nearly as much as carrying them out.
//
// Refused commands leave their sequence numbers. The next command of the session gets the number (Ticket.End). That is
// safe for the reason for which its caller may believe the refusal: there is no copy of the refused command that the
// state machine could take for the other one. Were the numbers lost, the window of 1,024 would be used up by refused
// calls while its oldest one waits for its answer, and the next would wait for the window, only to be refused after
// that.
//
// What frees something is never refused. Unlocks, closes and cancels are not counted and go before all others, and
// KeepAlives have a way of their own.
//
// What this costs: a cell that does less than some 4,000 writes a second, because they are large or its disks are slow,
// lets its callers wait longer than a quarter of a second, since 1,024 of them always may. Dialled clients do not know
// of each other, so a burst of more than one of them can carry waits in each for a moment, until answers and refusals
// tell it better.

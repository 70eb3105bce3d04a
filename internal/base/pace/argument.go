package pace

// # Which calls are refused under overload
//
// If callers write faster than the cell can, their calls wait, up to a limit. Beyond the limit a
// call is refused at once with ErrOverloaded. Otherwise every call would time out, and the cell
// would execute commands that nobody waits for.
//
// A node counts all calls in flight from its callers, including remote clients (Calls). A remote
// Client also counts its own. A call is counted before it waits for anything, even for its
// session's window of 1,024. The limit is a quarter of a second of work, at the rate of the last
// second.
//
// A refused call was certainly not executed. It is refused before its first attempt, so no copy of
// the command exists. A remote client's call passes the member's limit at each attempt, and the
// client asks again if an earlier attempt may have been executed (see internal/client).
// PendingCommands and PendingBytes also apply to each attempt. Their refusal ends the call only if
// no attempt had an unknown outcome; otherwise the call is repeated until the state machine
// responds.
//
// No call is refused needlessly. With fewer than 1,024 calls in flight none is refused, however
// slow the cell is. While the rate is unknown, as at the start of a burst, the limit is 5,120. An
// election does not count for the rate: nothing moves, and the waiting calls are served soon after
// it. A rate is remembered for 10 s, and limits the next long queue to one second of work until
// that queue has its own rate. Otherwise an overload would renew itself: the waiting calls time out
// together, the queue is short, and as many calls as at the start take their place.
//
// A remote Client learns how much its member accepts. After a refusal it takes the number of its
// other calls in flight as its limit (Calls.Refuse). Every sixteenth response raises the limit by
// one, and a second without a refusal removes it. Otherwise most calls would travel to the member
// to be refused, which costs the member nearly as much as executing them.
//
// The session's next command reuses the sequence number of a refused command (Ticket.End). This is
// safe because no copy of the refused command exists that the state machine could mistake for the
// new one. Without reuse, refused calls would use up the window of 1,024 while the oldest call
// waits for its response. The next call would wait for the window, and then be refused.
//
// Calls that release something are never refused. Unlocks, closes and cancels are not counted and
// go before all other calls, and KeepAlives have their own path.
//
// This has two costs. 1,024 calls may always wait, so they wait longer than a quarter of a second
// if the cell does fewer than about 4,000 writes a second (large writes, slow disks). And remote
// clients do not know of each other, so a burst that is too large waits in each of them for a
// moment, until responses and refusals correct their limits.

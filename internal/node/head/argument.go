// Package head keeps the head of a mirror: the one value in the store that says which cell owns the mirror, and
// whether that cell lives. Without Join, the head is a lease, and this file is the whole proof that two cells never
// give a lock to two holders. Package mirror stores the keys, and proves that every later cell has them.
//
//	head, keeper, rules   the value, the loop that reads and writes it, and that loop's decisions
//	wait                  the countdown
//	horizon, share, term  how far a Raft leader may promise, how members pass that on, and the leader's checks
//	pledge                the promises that are in flight
//	roll, exits, strike   the roll of voters, the proofs of their exits, and what follows from them
//	owner                 a bootstrap's claim, a saver's questions, and the close
//	meet, find            how replicas and remote clients find the cell
//	obstacle, explain     what people are told
package head

// # The claim, and what it rests on
//
// Without Join, every lock's context and lock-delay have ended before the next cell grants that lock. A cell is one Raft
// cluster, from its bootstrap on. Within a cell, leadership/argument.go and session/holder/argument.go give exclusion.
//
// A promise is a session's lease, a lock-delay, or the lease of a cache or of a read. A lock-delay keeps a lock shut after
// its holder's session has expired. A renewal of the head is a write by a member of the cell that the head names, or by the
// bootstrap of that cell, which is a claim. A cell begins only after its claim has succeeded, and a claim replaces only a
// head that is dead, closed or missing. The proof assumes:
//
//   - The store swaps the head only if it still has the version that the writer has read. Each head has a new nonce, so no
//     version comes back. A write may arrive late, or succeed although its caller got an error. Each claim tests the store.
//   - The store has one writable copy, and loses no write that it has acknowledged. Nobody deletes the head. No member has
//     Join. "Where the proof ends" says what remains otherwise.
//   - The rates of two clocks differ by at most 1/16 (drift). So each time that goes into Wait is first made longer by that
//     share, and a horizon is shorter than Wait by it. No step compares times of day. As with every lease, a node that
//     leads or holds a lock after its own clock has stood still is outside the proof.
//   - Only a Raft leader makes or extends a promise, after it has asked its Term (term.go), and only when a quorum has
//     acknowledged it after the request arrived. A holder counts its lease from before its request, and stops at its end.
//
// # The countdown
//
//  1. Wait is how long after a write somebody may still hold a lock. A renewal raises it to the time for
//     which the cell may work without the store, plus the longest lease and lock-delay.
//  2. Its writer counts Wait from before the write, and only if the write is known to have succeeded. That gives the
//     horizon. A Raft leader extends a session, confirms a read, or admits a command that does more than unlock, only
//     while the longest lease plus the longest lock-delay would end before the horizon. It takes both from its state
//     when its term begins, raises them before it admits a longer one, and lowers them only to what covers its state and
//     every command in flight. The leases of caches and reads are shorter than the least that it assumes. An unlock
//     can pass the lock to a waiter, but only for the lease that the waiter has already.
//  3. Each writer takes off only the time for which it has itself seen the head that it replaces: from the return of its
//     first read of that version until before its swap. Only one write replaces a version, so these times do not
//     overlap. So no write, however late it lands, lets Wait be used up before a horizon. Only step 15 takes off more.
//  4. A head is dead when Wait is used up. A claim is a swap, so no renewal has come in between.
//  5. A member with Join does not stop for the store. So the countdown counts only if the head says that no
//     member has Join (Leased). Otherwise a replica without Join claims only a closed head.
//  6. A closed head passes at once. Only a cell's only voter closes it, after its Raft has ended with its whole log
//     applied. By Raft's rules nobody is elected, and nothing is committed or confirmed, without that voter, which has no
//     disk to return with. Its last save precedes the close and has the locks that remain. The next cell loads that save
//     (mirror/argument.go), and keeps each shut for its lease and lock-delay. The leases of caches and reads are in no
//     save, so the closing replica outwaits them. member/leavelast.go makes a leader the only voter.
//  7. A deleted head is rebuilt from the saved keys. It has lost its Wait, and gets unknownWait, which covers the default
//     options. So the next cell also turns each saved lease into a lock-delay. A head without saved keys cannot be
//     rebuilt, so a replica claims an empty mirror only when a running cell that reaches the store would have written it.
//
// A bootstrap takes the saved leases as over only if the dead head is of the very cell that has saved them. So if a cell
// crashes before its first save, the one after it inherits the same locks by steps 6 and 7.
//
// These steps need no replica but the one that claims, and steps 1 to 4 do not depend on who is a member.
//
// # The horizon between members
//
// A follower takes its Raft leader's horizon, counted from before its question, so a new leader needs no store. But a
// clock that has stood still, as in a paused virtual machine, makes its node's horizon too late. So the Raft
// leader never takes a follower's horizon. It takes only the follower's own renewals, counted on the leader's clock:
//
//  8. Each question of the leader has a moment, which is the time on its clock.
//  9. Before a follower writes the head, it notes the last moment. The write is later than that moment, however long
//     either node has paused. So Wait is not used up before the moment plus the time that this write allows.
//  10. The follower responds with the distance from the new question's moment to that time, if both are of one node.
//
// No step reads the follower's clock. A Raft leader of an older release sends no moment, and still gets the follower's
// horizon. While it leads, no member's clock may stand still.
//
// # Proved exits
//
// With ReleaseOnCrash, proofs that all voters have exited cut Wait down to what the cell owes to others. A proof is the
// end of a lifeline, or an unlocked mark (package lifeline). Either shows that no thread of that process runs any more,
// and the option lets its locks pass at once. Step 16 adds a third proof. A voter is a Raft server, whose random name
// never comes back. Whoever has a proof may have missed a change of members, or a whole term. So the head says whose
// exits are enough:
//
//  11. A Raft leader puts a roll into the head. It has the voters, the leader's stamp, and Owed: the longest lease of a
//     session that is not held by a listed voter's process, plus the longest lock-delay of any lock. The roll covers the
//     leader's state and all that its term has admitted. It shrinks only to what covers the state and all in flight.
//  12. A stamp is a number, and each proof of an exit carries the last stamp of that replica. A Raft leader raises its stamp
//     before its term begins, and before it adds a voter or makes a promise that its roll lacks. It goes on only when no
//     proof can have the earlier stamp. That needs no store. Each stamp of a term is above those of earlier terms, and that
//     of a replica that has never led is below all. A replica without the option, or of an older release, has no stamp.
//  13. A proof with a stamp strikes a voter, by a swap, and only from a roll whose stamp is not below the proof's. A roll
//     replaces only a roll of the same cell whose stamp is not higher, so the strikes that it keeps stay true.
//  14. Take any roll, however old, and the first voter or promise that it lacks. A Raft leader has added that, and is on
//     the roll, because all earlier voters are. It is no leader of an earlier term: the roll's term had applied all that
//     such a leader could commit. So by step 12, that leader's stamp is above the roll's, or it has none. Nobody can
//     strike it.
//  15. So if all are struck, the roll lacks nothing. No quorum is left to grant or extend anything, and the voters' own
//     holders have stopped. Other promises end within Owed from the last strike, and members' caches within a read lease.
//     So Wait drops to the longer of these two.
//  16. A voter that outlives all others gives up its cell. Its program may still use the time that Lock.Remaining has
//     given. So it counts as exited only when its Raft has ended for good, and its program has released every lock.
//  17. The roll of one cell says nothing about another, so a claim drops it, and a rebuilt head has none. What the
//     claiming cell inherits by steps 6 and 7 are lock-delays in its state, so its own Owed covers them.
//
// So a roll may be late, lost, dropped by an older release, or be replaced by an older roll of its cell when the store
// goes back. That only costs time.
//
// # Where the proof ends
//
// Step 3 fails if the store loses a write that it has acknowledged. A cell that reaches the store repairs
// that with its next renewal. If it finds the head of another line, it only prolongs that head's Wait. A replica that
// has seen a later epoch than the head's strikes nobody, and waits for unknownWait. But a new process claims at once a
// head of an earlier cell that comes back closed, dead or with proofs for all its voters. Step 15 fails if somebody
// copies a running process, or its marks.
//
// Step 7 fails for a cell that is cut off from the store when its head is deleted, if its Wait was above unknownWait, or if
// it has saved nothing. It also misses a longer lease that no save has. Step 5 fails if a member with Join enters a cell
// that cannot write that into the head, and leads it. In all these cases only the epoch, which grows with each cell and is
// part of each fencing token, orders two holders.
//
// # A paused cell
//
// No step needs a response of the old cell. Still, a head stays alive while one of its voters responds, because
// the observer's store may be a copy, and a cell on a copy would lead beside the original. But a cell that has
// lost its store for good, as after a change of the password, must make way for the replicas that reach it. So a
// voter lets the head die if all of these hold (PausedAt and MayReplace):
//
//   - Its horizon allows no promise, so its cell grants nothing, whichever store is the original.
//   - It knows of no more renewals than the observer's head has, also by its nonvoters, so that head is not from an older
//     dump.
//   - It confirms only writes that the mirror has, so no confirmed write is lost with it.
//
// A copy that is made after the pause looks like the original, so two writable copies of a store can give two
// cells. So does a copy that has the last renewal and lacks later saves. A release that does not count renewals never lets
// the head die, but its writes set the count back, and so does a deletion of the head.
//
// # With Join
//
// Such a cell must survive its store, so its head is no lease, and there is no proof. The head is dead after three
// periods without a change, the later of which begin with a write of an observer. So an outage of the store for
// everybody kills no cell. Nor does an observer kill a cell whose voters respond to it. The periods outlast a usual
// lease, and a lock with a longer lease or a lock-delay causes a save, so the next cell overlaps no holder that has
// stopped with its cell. If the old cell still runs, both lead until it reads the head, and gives up.
//
// The tests are in internal/test/mirrors, and the mutation tests in internal/test/mutants/lease.md and takeover.md.

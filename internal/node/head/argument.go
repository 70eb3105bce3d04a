// Package head keeps the head of a mirror: the one value in the store that says which cell owns the mirror, and
// whether that cell lives. Without Join, the head is a lease, and this file is the whole proof that two cells never
// give a lock to two holders. Package mirror stores the keys, and proves that every later cell has them.
//
//	head, keeper, rules   the value, the loop that reads and writes it, and that loop's decisions
//	wait                  the countdown
//	horizon, share, term  how far a Raft leader may promise, how members pass that on, and the leader's checks
//	roll, exits, strike   the roll of voters, the proofs of their exits, and what follows from them
//	owner                 a bootstrap's claim, a saver's questions, and the close
//	meet, find            how replicas and remote clients find the cell
//	obstacle, explain     what people are told
package head

// # The claim, and what it rests on
//
// Without Join, every lock's context and lock-delay have ended before the next cell grants that lock.
//
// A promise is a session's lease, a lock-delay, or the lease of a cache or of a read. A renewal is a write of the head
// by a member of the cell that it names, or by the bootstrap of that cell, which is a claim. A cell begins only after
// its claim has succeeded, and a claim replaces only a head that is dead, closed or missing. The proof assumes:
//
//   - The store swaps the head only if it still has the version that the writer has read. A write may arrive late, or
//     succeed although its caller got an error. Each claim tests the store (testStore).
//   - The rates of two clocks differ by at most 1/16 (drift). No step compares times of day. As with every lease,
//     a node that leads or holds a lock after its own clock has stood still is outside the proof.
//   - Within one cell, only a Raft leader makes or renews a promise, after it has asked Term. A holder counts its lease
//     from before that question, and stops at its end (leadership/argument.go, session/holder/argument.go).
//
// # The countdown
//
//  1. Wait is how long after a write somebody may still hold a lock. A renewal raises it to the time for
//     which the cell may work without the store, plus the longest lease and lock-delay.
//  2. Its writer counts Wait from before the write, and only if the write is known to have succeeded. That gives the
//     horizon. A Raft leader confirms a renewal of sessions or a read, and admits a command that is no release, only
//     while the longest lease plus the longest lock-delay would end before the horizon. It takes both from its state
//     when its term begins, raises them before it admits a longer one, and lowers them only while nothing is in flight.
//  3. Each writer takes off only the time for which it has itself seen the head that it replaces. These
//     times do not overlap. So no write, however late it lands, brings the end of Wait before a horizon.
//     Only step 15 takes off more.
//  4. A head is dead when Wait is used up. A claim is a swap, so no renewal has come in between.
//  5. A member with Join does not stop for the store. So the countdown counts only if the head says that no
//     member has Join (Leased). Otherwise a replica without Join claims only a closed head.
//  6. A closed head passes at once. Only a cell's only voter closes it, after its Raft has ended with its whole log
//     applied. By Raft's rules nobody is elected, and nothing is committed or confirmed, without that voter, which has no
//     disk to return with. Its last save has the locks that remain, and the next cell keeps each shut for its lease and
//     lock-delay. The leases of caches and reads are in no save, so the closing replica outwaits them.
//     member/leavelast.go makes a leader the only voter.
//  7. A head that was deleted has lost its Wait, and unknownWait covers only the default options. So after a rebuilt
//     head, the next cell turns each saved lease into a lock-delay, as a cell with Join does. A longer lease that
//     no save has is lost with the head. A head without saved keys cannot be rebuilt, so a replica claims an empty
//     mirror only when a running cell would have written it again.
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
//     either node has paused. So the moment plus the renewal's time is not after the end of Wait.
//  10. The follower responds with the distance from the new question's moment to that time, if both are of one node.
//
// No step reads the follower's clock. A Raft leader of a release that sends no moment still gets the follower's horizon.
//
// # Proved exits
//
// With ReleaseOnCrash, proofs that all voters have exited cut Wait down to what the cell owes to others. A proof is the
// end of a lifeline, or an unlocked mark (package lifeline). Either shows that no thread of that process runs any more,
// and the option lets its locks pass at once. A voter is a Raft server, whose random name never comes back. Whoever
// has a proof may have missed a change of members, or a whole term. So the head says whose exits are enough:
//
//  11. A Raft leader puts a roll into the head. It has the voters, a stamp, and Owed: the longest lease of a session
//     that is not a listed voter's own, plus the longest lock-delay. The roll covers the leader's state and all that
//     its term has admitted. It shrinks only while no command and no change of members is in flight.
//  12. Each proof of an exit carries the last stamp of that replica. A Raft leader raises its stamp before its term
//     begins, and before it gives a vote or makes a promise that its roll lacks. Each stamp of a term is above those of
//     earlier terms. That needs no store. A replica without the option, or of an older release, has no stamp.
//  13. A proof strikes a voter, by a swap, and only from a roll whose stamp is not below the proof's. A later roll of the
//     same cell keeps the strike, because its stamp is not lower.
//  14. Take any roll, however old, and the first vote or promise that it lacks. A Raft leader has made that, and is on
//     the roll, because all earlier votes are. It is no leader of an earlier term: the roll's term had applied all that
//     such a leader could commit. So by step 12, that leader's stamp is above the roll's, or it has none. Nobody can strike it.
//  15. So if all are struck, the roll lacks nothing. Nobody grants or renews any more, and the voters' own holders
//     have stopped. Other promises end within Owed from the last strike, and members' caches within a read lease.
//     So Wait drops to the longer of these two.
//  16. A voter that outlives all others gives up its cell. Its program may still use the time that Remaining has given.
//     So it counts as exited only when its Raft has ended, and its program has released every lock.
//  17. The roll of one cell says nothing about another, so a claim drops it, and a rebuilt head has none. What the
//     claiming cell inherits by steps 6 and 7 are lock-delays in its state, so its own Owed covers them.
//
// So a roll may be late, lost, dropped by an older release, or brought back by the store. That only costs time.
//
// # Where the proof ends
//
// Step 3 fails if the store loses a write that it has acknowledged. A cell that reaches the store repairs
// that with its next renewal. If it finds the head of another line, it only prolongs that head's Wait. A replica that
// has seen a later epoch than the head's strikes nobody, and waits for unknownWait. But a new process claims at once a
// head of an earlier cell that comes back closed, dead or with proofs for all its voters. Step 15 fails if somebody
// copies a running process, or its marks. In these cases only the epoch in the fencing tokens orders two holders.
//
// # A paused cell
//
// No step needs a response of the old cell. Still, a head stays alive while one of its voters responds, because
// the observer's store may be a copy, and a cell on a copy would lead beside the original. But a cell that has
// lost its store for good, as after a change of the password, must make way for the replicas that reach it. So a
// voter lets the head die if all of these hold (PausedAt and MayReplace):
//
//   - Its horizon allows no promise, so its cell grants nothing, whichever store is the original.
//   - It has seen no more renewals than the observer's head has, so that head is not from an older dump.
//   - It confirms only writes that the mirror has, so no confirmed write is lost with it.
//
// A copy that is made after the pause looks like the original, so two writable copies of a store can give two
// cells. A release that does not count renewals never lets the head die, but its writes set the count back.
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

package leadership

// # The beginning and the end of a term
//
// Package member follows raft's state (track); notifications only wake it. It acts on (state, term), so losing and regaining leadership
// between two looks is another term. raft blocks on NotifyCh; the goroutine that reads it does nothing but wake the
// tracker, without ever waiting.
//
// On gaining leadership: tell the transport the term, apply the barrier, start leases (full leases for all) and
// confirmer, open the route. On losing it: close the route, end the goroutines of the term and wait for them.
// What other nodes had forwarded and is still in the queue goes back to them as refused; what is in flight becomes
// unknown.
//
// Close ends sessions, pauses proposals, hands leadership to the voter whose log is level (raft can hang in a transfer
// whose target is not), and only then shuts raft down.
//
// # Why reads are linearizable
//
// A confirm round asks every voter of the latest configuration on the control streams "is T your current term?". It
// ends well when a majority, this node included, said yes to a question asked after the round began, and this node is
// leader in T at its end. Rounds follow each other; all who come during one share the next. If members get or lose a vote
// during a round, it is counted by the new configuration (confirmer.recount, which says why the proof still holds).
//
// Let a read begin at time b on the leader of term T. Its index i is at least the index of everything acknowledged
// before b by this leader, because acknowledgements follow Apply and what is applied is committed. It also covers what
// earlier leaders acknowledged: the term exists (route.term, after Term.open) only once a barrier command of term T is applied
// here, and what was committed before the election lies below it. No later leader can have acknowledged anything before
// b: to be elected in T' > T it needs votes of a majority, and a voter adopts T' before it votes in it (raft syncs the
// term first). The majority that said yes to T after b shares a voter with that majority; it would have said no. So the
// root at or above i has everything acknowledged before b. That the answer may contain later writes is allowed: they
// were committed before the read ended.
//
// The term is read after the question arrived (AnswerConfirm), and questions are sent after the round began
// (confirmer.begin); with either order turned around the proof fails. raft.VerifyLeader counts answers to questions
// sent earlier, and answers of nonvoters; it is not used.
//
// All entries after the barrier are commands or configurations, which all reach the fsm (BatchingFSM), so waiting for
// the commit index always ends. This is why the barrier is a command: raft's own barrier and no-op do not reach it.
//
// # Sessions
//
// A session lives while its lease does. Two sides count, and the client's count ends first:
//
//   - the client counts SessionLease from sending a KeepAlive (or the first copy of the opening),
//   - the leader counts SessionLease x 1.01 + max(SessionLease/10, 200 ms) from receiving it.
//
// Receipt is after sending, so with clock rates within 1 % of real time the client's lease is over before the
// leader's. When the client's lease ends, Lock.Context of all its locks ends (jeopardy). Only after the leader's has
// ended can the cell give the locks to others.
//
// KeepAlives are not in the log: one call per node carries the ids of all its sessions, about three times in the
// shortest lease (several calls when they do not fit one frame). The leader answers only after a confirm round that
// began after the receipt, so a deposed leader extends nothing.
//
// Deciding an expiry and answering a KeepAlive exclude each other (leases.mu):
//
//   - a KeepAlive that was received counts in inbox, for each of its sessions, until its answer is built; no session is
//     expired while it counts there. Those of others do not matter: with thousands of clients there is always one;
//   - a session whose expiry was offered is marked as ending; no KeepAlive for it is answered until the outcome is
//     applied here, or ever if the term ends first, because the entry may be executed all the same; and the mark
//     is looked at when the answer is built, after the confirm round;
//   - nothing is expired unless a confirm round that began after the deadline ended well;
//   - a tick that comes late adds its lateness to every deadline, and so does the time in which the leader's disk hung
//     and it refused KeepAlives: it may not have heard what it should have. A goroutine of its own takes the time
//     (leases.tick), so that what the leader waits for by its own decisions does not count as standing still.
//
// Expiry is a command that names the term. In another term it is void: a stale leader's decision, still in some queue,
// ends nothing. A new leader, after its barrier, gives every session its full lease before it judges.
//
// The deadline is looked at when somebody asks (Lock.Context().Err, Lock.Err), on CLOCK_BOOTTIME where there is one,
// because timers stand still while a machine is suspended. Looking takes no system call unless the machine may have
// slept meanwhile (bootClock). The keeper looks every 50 ms besides while locks are held, and else when a deadline
// comes.
//
// # MaxHold
//
// A lock with a MaxHold has an end on both sides, and as with leases the holder's comes first. When the Lock is handed
// out the holder notes its own deadline, MaxHold from that moment, and only then tells the cell leader of the grant, in
// a KeepAlive that leaves at once: the acknowledgement (path, generation, owner). The leader counts MaxHold x 1.01 +
// max(MaxHold/10, 200 ms) from the receipt of the first acknowledgement that it gets in its own term, and then proposes
// an Unlock that names the term, the generation and the owner. Receipt is after the holder's reading of its clock, and
// clock rates are within 1 % of real time, so the holder's deadline is over before the leader's; repeated
// acknowledgements start nothing again on either side.
//
// Acknowledgements are not in the log. KeepAlives repeat them until the holder's deadline, because a new leader does
// not know of those of the last one; it counts from the first it hears, which is later still. A leader that hears of
// none leaves the lock to the session's lease. A lease that runs on although the acknowledgement was lost would keep
// the lock shut for ever, so the holder also gives the lock back by itself when its deadline has come, like any Unlock:
// its context ends first, then the command is offered, for as long as the session lives. Usually this comes first, and
// the next holder need not wait for the margin.
//
// Neither Unlock can free a later holder: both name the grant, and the state machine refuses what it does not find. The
// leader's needs no mark like an ending session's, since an answered acknowledgement promises nothing. The end of
// another's holding reaches its node as an event of the state machine, so a holder that was frozen together with its
// clock learns of it as soon as its node catches up; until then only the sequencer tells.
//
// # Changes of members
//
// A change of members is an entry of raft's log, and only the cell leader offers one. The caller's side is
// membership.go in the root, the leader's changer (one for each term), the side of the node in question join.go;
// internal/wire/member.go has the bytes.
//
// A vote. The leader looks every half heartbeat whether the nonvoter has what was committed half a heartbeat earlier,
// and offers the vote after six times in a row (changer.promote). It writes an entry first, because a node whose disk
// hangs has caught up as well while nothing is written. Such a voter makes a majority no harder to reach: voters and
// those that keep up both grow by one. The wish for a vote is not in the state; the node that joined repeats it, or the
// caller of AddVoter does, and a new leader begins to count anew.
//
// One at a time. changer.begin gives out one place, for which others wait, and it is free again when raft has answered. Because the
// term's barrier is applied, everything in the log before it is committed. So as long as the place is free, the
// latest configuration is committed, and what is decided by looking at it is decided on the truth.
//
// Asking twice. A call names an outcome: this server has a vote, that one is no member. A server id that was removed
// does not come back: the leader takes in only who says that it is fresh, and a directory that has once been told that
// it was taken in never says so. (One that was removed before it was told is still fresh, knows nothing, and may be
// taken in under the same server id.) So a repeated call does what the first one did, or finds it done, and
// Node.AskLeader may repeat what has an unknown outcome. RemoveMember turns the node's id into a server id first: the
// id may be given to a new node at once.
//
// Removed. A node that asks whether it still belongs stops for good when it is told that it was removed, so that must be true.
// Let S ask a leader of term T, which reads its configuration after the question came, finds no change under way and no S in it,
// and then finishes a confirm round. S has been a member, for it asks only after a founding list or an answer to its joining,
// which came after that entry was committed. Was it committed by a leader later than T? Then that leader was elected before S
// asked, so before the round began, and the round would have failed. So it was committed before T or in it, and lies in the log of
// the leader below what it read. S was there, is not there now, and that is committed: it was removed.
//
// The majority. A voter is removed only if a majority of those that are left answers now; else the cell would stand
// still with the removal itself. A new leader has not heard from everybody yet; it gives them the time after which a
// stream counts as dead, and only then refuses. The leader hands over before it is removed: a leader that removes
// itself leaves the others to find out.
//
// A lost disk. A node whose disk was lost asks to be taken in under the ID of a member (changer.succeed). Claim.Judge decides: the
// old disk has been silent for AutoReplace, counted only in looks at which a majority answered, or a person asked for the
// replacement and this leader has given the old one the time to answer; nobody answers with the old disk, at its address
// either; and of the voters that would be left most answer. Then the old one is removed, and when that is committed the new
// one is taken in like any node that is no member: without a vote, which it gets when it has caught up.
//
//   - The two are different servers, so the new one never votes in the name of the old one, nor for a log that it has not got.
//   - Each step is one change of one member, so majorities before and after it share a voter. Both in one entry would not:
//     of a, b, c and a, b, c' the majorities b, c and a, c' are disjoint.
//   - A cell of three needs two of its members before, during and after.
//   - Nothing is removed before the fresh disk has answered here as one that can be taken in, by its release and its address too.
//     A leader that finds the old one removed and the new one not taken in yet needs to know nothing: the new one asks again.
//   - An old disk that was only away is told that it was removed, and stops for good. It does not wipe itself and ask again: two pods
//     with one ID would drive each other out for ever.
//
// ReplaceMember names the disk that is to go, so that a repeated call never removes its successor. The wish lives in this leader's
// memory and for a few calls only; who waits repeats it.
//
// Automatic repair. Where no fresh disk asks for the place, or only one that can never be taken in, another node can take it.
// With Options.AutoReplace the cell leader looks every heartbeat who has answered, and nextRepair
// decides on the next step, if there is one. A voter is dead when this leader has not heard from it for AutoReplace
// without a break; a nonvoter waits when it has answered for as long.
//
//   - With an odd number of voters, one of them dead, a nonvoter that waits gets a vote. Of 2k+1 voters k may fail; of
//     2k+2 still k. The living grow by one and so does the majority, so as many of them may fail as before.
//   - With an even number, a dead voter is removed. Of 2k voters k-1 may fail, and of 2k-1 as well; but now one more of
//     the living may.
//   - Nothing is done unless a majority of the voters answers, which is then a majority of the resulting configuration
//     too.
//
// Why the vote comes first: in between, until the second step is committed, the cell of three has four voters and needs
// three. Removed first, it would have two and need both. Either way no further member may fail in that moment. But if
// one does, then with four the return of any of the two that are missing is enough, the dead one included; with two it
// must be that one. And a member is given up only when another is there. The new voter is needed at once, so it must
// have shown that it writes (changer.keepsUp).
//
// Nothing is remembered between the steps. A leader that is elected in between sees an even number with a dead voter,
// and removes it, after it has seen for itself for the whole time that it is dead. If the dead one comes back just
// then, it stays, and the cell has one voter more than before, at most eight.
//
// Steps go through changer.change, so there is one change at a time, and each is decided again when its turn comes: by
// then somebody may have removed another member, or the dead one may be back. Time is counted in looks, not by a clock,
// so a leader whose process stood still for an hour has seen its members silent for one look. While it hears from no
// majority, because it is cut off or its disk hangs, it counts nothing. A member that answers once begins anew.
// TestNextRepair walks through all cells of up to nine voters and three others, and checks that no step lowers what the
// cell can bear.
//
// Handing over. raft can block for ever in a transfer whose target is not level (hashicorp/raft 696). Term.HandOver
// first waits until the target has what was committed when the call came, with proposals going on, so that one that is
// far behind delays nobody; then it pauses proposals, waits until nothing is on its way and the target has the whole
// log, and only then asks raft. The target is asked what its disk has room for, because it may lead a cell that it
// cannot write for. Each step has its time, and proposals go on after it. What came meanwhile waits in the queue, or,
// forwarded, goes back to its node when the route changes.
//
// # Feature levels
//
// The hello of every stream names the release's feature level. The cell's level is in the state. While it is below that
// of its leader, the leader looks every five heartbeats whether all members, nonvoters too, answer and have more
// (Term.raise), and then offers RaiseLevel, which names its term. It holds the place for changes of members
// meanwhile, and changer.add compares levels while it holds that place, so nobody with a lower level is taken in
// between the look and the command.
//
// Why nobody meets a command that he does not know: it is proposed only by a node whose state has the level
// (Node.Propose), so its entry comes after RaiseLevel in the log, and RaiseLevel after a moment when every member had
// the level. A member that goes back to an older release afterwards stops at RaiseLevel, or at the state that has it.
// It stops before it shows that state to anybody. The alternative, levels of single members in the state, would need a
// command for each start of a node, and would tell no more: only what the lowest allows is used.
//
// command.LevelOf says what level a command needs. Probe is one of a level that no release has; it does nothing, and
// the tests see with it that the rule holds.

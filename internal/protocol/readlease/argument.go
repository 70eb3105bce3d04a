package readlease

// Why reads from memory are linearizable.
//
// # What is promised
//
// A voter promises to delay votes for Time(lease), counted from its response. The Raft leader asks
// for this promise in its confirm rounds (internal/node/leadership, confirm.go) when a caller wants
// to read from memory. If a quorum, including the leader, has promised, the leader has a lease: no
// other leader can be elected for Lease, counted from the beginning of the round.
//
//   - The leader serves its own reads under the lease (Term.LocalIndex).
//   - Other members may use what the leader registers for them for the same time. They count from
//     their request, which came before the round (internal/node/leadership, caches.go).
//
// # Why no other leader can be elected during a lease
//
// Let L lead term T with a lease from a round that began at s, and let C be elected in a later
// term. C has the votes of a quorum of its configuration. L has the promises of a quorum of the
// configuration that it read after s. Some voter X is in both (see below).
//
//  1. X did not vote for C before it promised, even if X is C. If that vote was still being
//     decided, X would have promised nothing (Promise). If it was decided, X had a later term and
//     would have responded that T is over, because X reads its term after it promises
//     (AnswerReadLease).
//  2. So X votes after it promised. A request for its vote waits until the promise ends (Vote, in
//     the transport's handleRaftRPC). If X is C, raft casts its own vote at once, but its requests
//     to the others wait (Wait, in the transport's RequestVote). Without their responses X has no
//     quorum, unless it is the only voter. In that case Term.startDuties waits before the new term
//     does anything.
//  3. The promise of X began after s. It is longer than the lease, by more than two clocks can
//     differ if each is within 1 % of real time. So the lease is over when X votes, and when C is
//     elected.
//
// A voter promises nothing to a leader that its raft no longer follows (AnswerReadLease), and a
// leader whose disk hangs asks for no promise (Term.mayUseReadLeases). Safety needs neither rule,
// but without them readers would delay the successor of such a leader.
//
// Two quorums share a voter if their configurations are at most one change apart. L makes no second
// change until all leases from rounds before the first change are over
// (memberChanger.awaitOldLeases). A new leader need not wait for the leases of earlier leaders
// before it changes members: as shown above, they ended before its election.
//
// # After a restart
//
// Promises are not on disk. So a voter that restarts acts as if it had just made the longest
// possible promise (member.Node.assumeOldPromise). Even the only member of a cell does so, because
// a member that was removed a moment ago may still be reading. The exceptions are a node that has
// seen no election yet, and a cell that never had a second member.
//
// The voter drops that promise if the leader of some term T confirms that no lease depends on it
// (Term.ConfirmNoReadLease). The new process asks, so all forgotten promises precede the question.
//
//   - Leases of earlier terms were over before T began its work (Term.startDuties). The proof
//     above shows that, because each promise that was dropped earlier was dropped safely.
//   - The leader of T had asked for no promise when the question arrived.
//   - A confirm round that began after the question shows that no later term had a leader when the
//     question arrived. So no forgotten promise was made to such a leader.
//   - A lease that begins later depends only on promises of the new process, which stay in force.
//
// # Why a read under a lease is linearizable
//
// The leader notes its commit index, then reads the clock, and waits until that index is applied.
// If the lease is valid at that reading, no other leader has been elected, so nothing was
// acknowledged in a later term. Everything that L acknowledged, or that any member has shown, was
// committed by L earlier, and the index covers it. The order matters: a clock reading from before
// the index says nothing about the time in between. The applied index would not do, because a
// follower may apply and show an entry before its leader does.
//
// # A planned change of leaders
//
// Promises would leave the cell without a leader for a moment after a hand-over. So the leader
// first stops taking leases and drops its own, then makes the members drop their caches, and then
// releases the voters, naming term and round (Term.suspendReadLeases). A voter keeps a promise that
// it has made since for a later round or a later leader. If a member cannot be reached in time, the
// successor only has to wait for the rest of the promise.
//
// # What it costs
//
// A vote waits for at most 156 ms. With the default heartbeat, followers take longer than that to
// miss a leader, and a shorter heartbeat has shorter leases. If no node of the cell sets
// Options.CacheBytes, no promises are made.
//
// # What it assumes
//
// Clock rates are within 1 % of real time, and the clock keeps running while a process is paused. A
// virtual machine that is frozen together with its clock, or rolled back to an earlier moment, may
// give stale responses when it resumes, until it reads the clock again. Every lease has this
// weakness. Reads without CacheBytes do not.

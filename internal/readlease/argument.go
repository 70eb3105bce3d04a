package readlease

// Why reads from memory are linearizable.
//
// # What is promised
//
// A voter that is asked for a read lease promises to let votes wait: for Time(lease), from when it answers. The cell leader asks in its
// confirm rounds (internal/leadership, confirm.go), when somebody there wants to read from memory. When a majority, the leader itself
// included, has promised, the leader has a lease: for Lease, counted from the beginning of the round, nobody else can be elected.
//
//   - The leader answers its own reads under it (Term.LocalIndex).
//   - What it registers for other members they may use as long, counted from their asking, which came before the round
//     (internal/leadership, caches.go).
//
// # Why nobody else can be elected while a lease stands
//
// Let L lead term T, with a lease from a round that began at s, and let C be elected in a later term. C has votes of a majority of
// its configuration, L had promises of a majority of the one that it looked at after s. Some voter X is in both (see below).
//
//  1. X did not vote for C, or for itself as C, before it promised. Else raft's term at X was a later one by then, or the vote was
//     still being decided. In the second case X promises nothing (Promise), and in the first it says that T is over: it reads its
//     term after it has promised (AnswerReadLease).
//  2. So X votes after it promised. A vote for another waits at X for the end of the read lease (Vote, in the transport's relay). Its
//     own vote raft casts at once, but the requests that C = X sends to others wait (Wait, in the transport's RequestVote), and
//     without an answer it has no majority, unless it is the only voter: then Term.open waits before the new term does anything.
//  3. The read lease at X began after s and is longer than the lease by more than two clocks can differ that are each within 1 % of
//     real time. So the lease is over when X votes, and when C is elected.
//
// Promises are not on disk. A voter that starts again behaves as if it had just made the longest there is (member.Node.Run). Only one
// that never had another member beside it need not: a member that was removed a moment ago may still read.
//
// Nothing is promised to a leader that raft follows no more (AnswerReadLease), and a leader whose disk hangs asks for nothing
// (Term.leasing). Safety does not need that. But else readers would keep such a leader's successor waiting.
//
// Two majorities share a voter if their configurations are at most one change apart. L itself makes no second change before all
// leases are over that a round from before the first can have brought (changer.space). And whoever is elected has seen the end of
// the leases of those before it, as shown, so its own changes need not wait for theirs.
//
// # Why a read under a lease is linearizable
//
// The leader notes its commit index, then looks at the clock, and waits until that index is applied. While the lease stands at the
// look, no other leader has been elected, so nobody but L has acknowledged anything in a later term; and what L acknowledged, or
// what any member has shown, was committed by L before, and is covered by the index. The order matters: a clock that was read
// before the index says nothing about the time in between. And the commit index matters, not what is applied here: a follower may
// have applied and shown an entry before its leader did.
//
// # A planned change of leaders
//
// A leader that hands over would leave its cell without a leader until the read lease ends. So it first takes no more leases and drops
// its own, has members drop what they keep, and then releases the voters, by term and round (Term.retire). A voter that has
// promised something for a later round since, or to a later leader, keeps that. What cannot be reached in time costs the
// successor the rest of the read lease and nothing else.
//
// # What it costs
//
// Votes wait for at most 156 ms, which is less than followers take to miss a leader by the default heartbeat; a shorter heartbeat
// has shorter leases. Nobody promises anything in a cell in which no node has Options.CacheBytes.
//
// # What it assumes
//
// Clock rates within 1 %, and that a process that stands still has a clock that goes on. A virtual machine that is frozen together
// with its clock, or set back to an earlier moment, may answer with what was when it goes on, until it looks at the clock again.
// Any lease has this hole; reads without CacheBytes have not.

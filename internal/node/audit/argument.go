package audit

// # Comparing states
//
// Once a second the Raft leader asks all members for their marks, and confirms with a quorum that
// it still leads. For each index, Judge takes the hash that a quorum of the voters of the latest
// configuration has. The leader sends the result to every member, and each member compares it with
// its own marks (Compare). There are four cases:
//
//   - A quorum has the same hash: every member with another hash stops, nonvoters too.
//   - The hashes differ, and none can reach a quorum any more: all stop.
//   - The hashes differ, and the voters that have not responded could make a quorum: the leader
//     waits for at most 10 s. If they still do not respond, all stop.
//   - There is one hash, from too few voters: nothing happens until the next check.
//
// A node stops with ErrCorrupt, the index, both hashes and what to do. If it leads, it first hands
// over to a voter that has the quorum's hash.
//
// No node stops wrongly. A node stops only if another node had another hash at the same index, and
// two members have the same log below an index. So a deposed leader, a lost or late response, or a
// lagging member can delay a verdict but cannot cause one. The remaining question is which member
// to believe:
//
//   - A restarted node executes its log from its snapshot on, and passes the same marks again. An
//     error that was only in its memory is gone. An error in its snapshot stays, with the wrong
//     hash there, and is found within a second or two.
//   - A node that was sent a snapshot has the sender's state and hash. It forgets its own marks,
//     which no longer describe its state, and from then on it sides with the sender.
//   - If some voters have forgotten a mark, the others evaluate it. Each hash covers all earlier
//     ones, so members that agree at one index agree at all smaller indexes, and open questions
//     there are settled.
//   - A new leader starts from nothing. It needs no responses that the last leader got.
//   - A change of members counts as soon as it is in the leader's log, as everywhere in raft.
//   - A cell of one has nothing to compare. In a cell of two both members stop, because either may
//     be right.
//   - If two of three members differ while the third is down, the cell has two faults at once and
//     cannot tolerate them. It stops.
//   - The leader waits for an unreachable member only if hashes differ.
//
// The hash costs 50 to 100 ns per command on each member (BenchmarkHash), of about 40 µs for a
// write there. The comparison costs two small calls per second and member.

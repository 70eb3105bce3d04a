package witness

import "testing"

// The witness, an external third voter for two-node cells, votes for at most one node per term, and
// only for a node known to have every committed entry.
func TestWitnessVotesOncePerTermAndOnlyForUpToDateNode(t *testing.T) {
	for _, c := range []struct {
		name           string
		seen           Seen
		term           uint64
		votes, follows bool
	}{
		{"both are holders", Seen{Term: 4, Holder: true}, 5, true, true},
		{"the term has its vote", Seen{Term: 5, Holder: true}, 5, false, true},
		{"the term has given it to this node", Seen{Term: 5, Holder: true, Only: true}, 5, true, true},
		{"the other goes on alone", Seen{Term: 4}, 5, false, true},
		{"the other was alone in an older term", Seen{Term: 1}, 5, false, true},
		{"a newer term", Seen{Term: 6, Holder: true, Only: true}, 5, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := c.seen.Votes(c.term); got != c.votes {
				t.Errorf("votes: %v", got)
			}
			if got := c.seen.Follows(c.term); got != c.follows {
				t.Errorf("follows: %v", got)
			}
		})
	}
}

// An external third voter for a two-node cell acknowledges a write that the follower lacks only
// after ruling out that follower as the next Raft leader.
func TestWitnessAcksEntryOnlyIfReplicatedOrLeaderIsAlone(t *testing.T) {
	// The third voter is the witness, and its acknowledgement completes the quorum. The witness
	// keeps no log, so it must never elect a follower that lacks an entry it has acknowledged. The
	// Raft leader is "alone" once the witness has recorded that only the leader may be elected.
	const w, term = "witness/1", 5
	alone := Grant{Witness: w, Term: term, Alone: true, Acked: 8}
	held, over := alone, alone
	held.Frozen, over.Alone = true, false
	for _, c := range []struct {
		name         string
		grant        Grant
		term         uint64
		index, match uint64
		acked        bool
		after        uint64 // the last log index that the follower needs to count as caught up
	}{
		{"nobody is alone", Grant{}, term, 9, 8, false, 0},
		{"the other has it", Grant{}, term, 9, 9, true, 0},
		{"alone", alone, term, 9, 0, true, 9},
		{"alone, and less than before", alone, term, 7, 0, true, 8},
		{"alone, and the other has it", alone, term, 9, 9, true, 8},
		{"held", held, term, 9, 8, false, 8},
		{"held, and the other has it", held, term, 9, 9, true, 8},
		{"alone no more", over, term, 9, 8, false, 8},
		{"alone in an older term", alone, term + 1, 9, 8, false, 0},
		{"alone by another witness", Grant{Witness: "witness/2", Term: term, Alone: true, Acked: 8}, term, 9, 8, false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := c.grant
			if got := g.Acknowledges(w, c.term, c.index, c.match); got != c.acked {
				t.Errorf("acknowledges: %v", got)
			}
			for match := range c.after + 2 {
				if got := g.Shared(w, c.term, Progress{Match: match, Own: 1}); got != (match >= c.after) {
					t.Errorf("shared with %d: %v", match, got)
				}
			}
			if g.Shared(w, c.term, Progress{Match: 100}) {
				t.Error("shared with one that has no entry of the term")
			}
		})
	}
}

// When a follower disconnects a second time, the Raft leader still remembers which committed writes
// the follower missed the first time.
func TestFollowerMustCatchUpOnAllOutagesOfTheTerm(t *testing.T) {
	// In a two-node cell, the witness (a record in external storage) casts the third vote, and must
	// not elect a follower that lacks committed writes. During the first outage, the Raft leader
	// commits up to index 9 with the witness's vote.
	var g Grant
	g.Begin("witness/1", 5)
	g.Acknowledges("witness/1", 5, 9, 0)
	g.Alone, g.Frozen = false, true
	g.Begin("witness/1", 5)
	if !g.In("witness/1", 5) || g.Frozen || g.Shared("witness/1", 5, Progress{Match: 8, Own: 8}) {
		t.Errorf("alone again: %+v", g)
	}
	g.Begin("witness/1", 6)
	if !g.Shared("witness/1", 6, Progress{Match: 8, Own: 8}) {
		t.Errorf("in a later term: %+v", g)
	}
}

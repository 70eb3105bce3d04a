package witness

import "github.com/hashicorp/raft"

// Position names an entry of raft's log.
type Position struct{ Term, Index uint64 }

// Before reports whether a log that ends at p is older than one that ends at q, by Raft's rule.
func (p Position) Before(q Position) bool {
	return p.Term < q.Term || p.Term == q.Term && p.Index < q.Index
}

// Covers reports whether a log that ends at p is as new as what the witness has acknowledged. A zero
// acked means that only the holders are known to have it.
func (p Position) Covers(acked Position) bool { return acked != Position{} && !p.Before(acked) }

// Seen is what the register says, as one node reads it.
type Seen struct {
	Term   uint64
	Holder bool // this node has what the witness acknowledged
	Only   bool // and no other node has
}

// Votes reports whether the node may ask for the witness's vote in a term.
func (s Seen) Votes(term uint64) bool {
	return s.Holder && s.Term < term || s.Only && s.Term == term
}

// Follows reports whether the node, which leads a term, may write that it is alone, or that both are holders.
func (s Seen) Follows(term uint64) bool { return s.Term <= term }

// Progress is how far the other node is in the term of this one.
type Progress struct {
	Match uint64 // its log equals the leader's up to here
	Own   uint64 // the highest entry of this very term that it has; 0 = none
}

// Holds reports whether the other node has all that the witness acknowledged, alone being what it acknowledged to this node alone in
// this term.
func (p Progress) Holds(alone uint64) bool { return p.Own > 0 && p.Match >= alone }

// Grant is what a node remembers of what the register has said to it. It is not on disk: who starts again asks again.
type Grant struct {
	Witness raft.ServerID // that granted it
	Term    uint64        // in which this node was alone last
	Alone   bool          // it still is
	Frozen  bool          // while alone: beyond Acked, only what the other node has is acknowledged
	Acked   uint64        // what was acknowledged to it alone in that term
}

// Begin notes that this node goes on alone in a term. The only reason is a Swap of its own that wrote so, and has certainly succeeded.
func (g *Grant) Begin(id raft.ServerID, term uint64) {
	if g.Witness != id || g.Term != term {
		*g = Grant{Witness: id, Term: term}
	}
	g.Alone, g.Frozen = true, false
}

// In reports whether this node goes on alone in a term, by the word of this witness: another one knows nothing of it.
func (g Grant) In(id raft.ServerID, term uint64) bool {
	return g.Alone && g.Witness == id && g.Term == term
}

// Acknowledges reports whether the witness acknowledges everything up to index to this node, which leads term, and notes it. match is
// what the other node has.
func (g *Grant) Acknowledges(id raft.ServerID, term, index, match uint64) bool {
	if match >= index {
		return true
	}
	if !g.In(id, term) || g.Frozen && index > g.Acked {
		return false
	}
	g.Acked = max(g.Acked, index)
	return true
}

// Shared reports whether the other node has all that the witness has acknowledged to this one, which leads term.
func (g Grant) Shared(id raft.ServerID, term uint64, p Progress) bool {
	if g.Witness != id || g.Term != term {
		return p.Holds(0)
	}
	return p.Holds(g.Acked)
}

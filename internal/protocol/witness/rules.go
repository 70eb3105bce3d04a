package witness

import "github.com/hashicorp/raft"

// Position names an entry of raft's log.
type Position struct{ Term, Index uint64 }

// Before reports whether a log that ends at p is older than one that ends at q, by Raft's rule.
func (p Position) Before(q Position) bool {
	return p.Term < q.Term || p.Term == q.Term && p.Index < q.Index
}

// Covers reports whether a log that ends at p is as new as what the witness has acknowledged. A
// zero acked means that only the holders are known to have it.
func (p Position) Covers(acked Position) bool { return acked != Position{} && !p.Before(acked) }

// Seen is the register's value from the view of one node.
type Seen struct {
	Term   uint64
	Holder bool // this node has everything that the witness acknowledged
	Only   bool // this node is the only holder
}

// Votes reports whether the node may ask for the witness's vote in a term.
func (s Seen) Votes(term uint64) bool {
	return s.Holder && s.Term < term || s.Only && s.Term == term
}

// Follows reports whether the leader of a term may write that it is alone, or that both nodes are
// holders.
func (s Seen) Follows(term uint64) bool { return s.Term <= term }

// Progress is how much of the leader's log the other node has, in the leader's term.
type Progress struct {
	Match uint64 // the other node's log equals the leader's up to this index
	Own   uint64 // the other node's last entry of the leader's term; 0 = none
}

// Holds reports whether the other node has everything that the witness acknowledged. alone is the
// last index that the witness acknowledged to this node alone in this term.
func (p Progress) Holds(alone uint64) bool { return p.Own > 0 && p.Match >= alone }

// Grant is a node's permission from the register to continue alone. It is not stored on disk, so a
// node that restarts asks again.
type Grant struct {
	Witness raft.ServerID // the witness that gave the permission
	Term    uint64        // the last term in which this node was alone
	Alone   bool          // this node is still alone
	Frozen  bool          // beyond Acked, the witness acknowledges only what the other node has
	Acked   uint64        // the last index that was acknowledged to this node alone in Term
}

// Begin records that this node continues alone in a term. It may be called only after the node's
// own Swap has written that, and has certainly succeeded.
func (g *Grant) Begin(id raft.ServerID, term uint64) {
	if g.Witness != id || g.Term != term {
		*g = Grant{Witness: id, Term: term}
	}
	g.Alone, g.Frozen = true, false
}

// In reports whether the witness id lets this node continue alone in a term. The grant of another
// witness does not count.
func (g Grant) In(id raft.ServerID, term uint64) bool {
	return g.Alone && g.Witness == id && g.Term == term
}

// Acknowledges reports whether the witness acknowledges everything up to index to this node, which
// leads term, and records that. match is the last index that the other node has.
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

// Shared reports whether the other node has everything that the witness has acknowledged to this
// node, which leads term.
func (g Grant) Shared(id raft.ServerID, term uint64, p Progress) bool {
	if g.Witness != id || g.Term != term {
		return p.Holds(0)
	}
	return p.Holds(g.Acked)
}

package member

import (
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/leadership"
)

// Fresh gives the nodes that want the place of a member with their ID, if this node leads the cell.
func (n *Node) Fresh() []leadership.Fresh {
	if term := n.proposer.route().term; term != nil {
		return term.Fresh()
	}
	return nil
}

// Begging gives the members that wait for their vote, if this node leads.
func (n *Node) Begging() []raft.ServerID {
	if term := n.proposer.route().term; term != nil {
		return term.Begging()
	}
	return nil
}

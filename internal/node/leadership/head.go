package leadership

import (
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
)

// headLeader is a Term as a head.Leader. A cell without Join may be replaced by any replica that reaches the mirror's
// store, so its Raft leader asks Term.head before each promise. Package head has the argument.
type headLeader struct{ *Term }

func (l headLeader) Root() *state.State { return l.node.Root() }

func (l headLeader) Voters() (ids []string, isCommitted bool) {
	conf, isCommitted := l.changer.checkedConfiguration()
	for _, s := range witness.Nodes(conf).Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids, isCommitted
}

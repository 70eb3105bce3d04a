package votes

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/transport"
)

// Claim is the request of a node with an empty directory to replace the member with the same ID, as
// the Raft leader sees it.
type Claim struct {
	Old  raft.ServerID // the member that is to be replaced
	Back bool          // a process with the old disk responds now
}

// ErrTooEarly means that a new leader has not yet given the old member enough time to respond.
var ErrTooEarly = errors.New("the leader has only begun to look at the members")

// Check decides whether the old member may be removed for the node with the empty directory, and
// returns nil if so. An error says what the claim waits for. The result in is then the time until
// the claim is granted if nothing changes, or 0 if waiting is not enough.
//
// A cell of three needs two of its members before, during and after the replacement.
func (c Claim) Check(t Table) (in time.Duration, why error) {
	id, after := transport.NodeID(c.Old), t.AutoReplace
	left, silent := t.countVoters(c.Old, func(m Member) bool { return m.Answers })
	old, _ := t.Find(c.Old)
	switch {
	case !t.Checked, old.GivenUp && !old.Answers && old.Lasts < t.Gone:
		return 0, ErrTooEarly
	case old.Answers || c.Back:
		return 0, fmt.Errorf("%w: a running member has the ID %s, and still answers; "+
			"give each node its own ID (CHUBBY_ID), or, only to replace that member, stop it first", fault.ErrConflict, id)
	case 2*len(silent) >= left:
		return 0, fmt.Errorf("%w: of the %d voters left without %s only %d answer (silent: %s); start those first",
			fault.ErrNoQuorum, left, id, left-len(silent), joinNames(silent))
	case old.GivenUp:
		return 0, nil
	case after == 0:
		return 0, fmt.Errorf("%w: %s is a member with another disk, silent for %v, and AutoReplace is not set; "+
			"if that disk is lost: chubby replace %s",
			fault.ErrWrongCell, id, old.Lasts.Round(time.Second), id)
	case old.Lasts < after:
		return after - old.Lasts, fmt.Errorf("%w: old disk of %s silent for %v of %v; "+
			"if it is lost for good, this is faster: chubby replace %s",
			fault.ErrWrongCell, id, old.Lasts.Round(time.Second), after, id)
	}
	return 0, nil
}

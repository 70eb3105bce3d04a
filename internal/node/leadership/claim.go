package leadership

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/transport"
)

// Claim is the request of a fresh disk (an empty data directory) for the place of the member with its ID, as the cell leader sees it.
type Claim struct {
	Old    raft.ServerID // the member
	Wanted bool          // a person wants it to be replaced, so AutoReplace need not pass
	Back   bool          // somebody answers with the old disk now
}

// Judge reports with nil that the old member may be removed for the fresh disk. seen is what the leader knows of the members,
// after is Options.AutoReplace. Else the error says what the claim waits for, and in is when it will be granted if nothing changes:
// 0 = never by itself.
//
// A cell of three needs two of its members before, during and after.
func (c Claim) Judge(servers []raft.Server, seen map[raft.ServerID]Liveness, after time.Duration) (in time.Duration, why error) {
	id := transport.NodeID(c.Old)
	left, alive, silent := 0, 0, ""
	for _, s := range servers {
		if s.ID == c.Old || s.Suffrage != raft.Voter {
			continue
		}
		left++
		if seen[s.ID].Answers {
			alive++
		} else {
			silent += " " + transport.NodeID(s.ID)
		}
	}
	old := seen[c.Old]
	switch {
	case old.Answers || c.Back:
		return 0, fmt.Errorf("%w: the old disk of %s still answers", fault.ErrConflict, id)
	case alive <= left/2:
		return 0, fmt.Errorf("%w: of the %d voters left without %s only %d answer (silent:%s); start those first", fault.ErrNoQuorum, left, id, alive, silent)
	case c.Wanted:
		return 0, nil
	case after == 0:
		return 0, fmt.Errorf("%w: %s is a member with another disk, silent for %v, and AutoReplace is not set; if that disk is lost: chubby replace %s", fault.ErrWrongCell, id, old.Lasts.Round(time.Second), id)
	case old.Lasts < after:
		return after - old.Lasts, fmt.Errorf("%w: old disk of %s silent for %v of %v; if it is lost for good, this is faster: chubby replace %s", fault.ErrWrongCell, id, old.Lasts.Round(time.Second), after, id)
	}
	return 0, nil
}

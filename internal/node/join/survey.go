package join

import (
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/storage"
)

// rivalsEvery is the time between two looks for a cell beside this node's own.
const rivalsEvery = 30 * time.Second

// survey looks around for a node with Expect until it stops. While no leader speaks to it the names are looked up again and again: the
// others may be elsewhere, or gone. A node without a disk also ends when its cell has no future, so that its process can begin in
// another one: Seeker.laterCell and Seeker.majorityGone say when.
func (r *Registrar) survey() {
	ledAt, looked := time.Now(), time.Now()
	for r.c.Life.Pause(r.c.Life.Life(), time.Second) == nil {
		every := IntervalMax
		if r.inContact() {
			ledAt, every = time.Now(), rivalsEvery
			r.setObstacle(nil)
		}
		if time.Since(looked) < every {
			continue
		}
		r.resolver.look(r.answerTime())
		looked = time.Now()
		if !r.c.Diskless {
			continue
		}
		if err := r.future(ledAt); err != nil {
			r.c.Life.Fail(err)
			return
		}
	}
}

// future asks around whether this node's cell has any, and tells why not. ledAt is when a leader spoke to the node last.
func (r *Registrar) future(ledAt time.Time) error {
	voters := r.cell.Configuration().Servers
	if len(voters) == 0 {
		voters = r.named()
	}
	voters = slices.DeleteFunc(slices.Clone(voters), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	lately, all := r.resolver.lately()
	s := Seeker{Cell: r.c.Cell, ID: r.c.ID, Server: r.server(), Join: lately, Expect: r.c.Expect, List: storage.Founding{Servers: voters}, Bound: true}
	round := r.hear(s)
	id := r.net.CellID()
	if addr := s.laterCell(hex.EncodeToString(id[:]), r.disk.Identity().Epoch, round); addr != "" {
		return fault.Passing{Err: fmt.Errorf("%w: %s is in a cell of the same name that began later, so this one ends; start the process again, and it joins the other", fault.ErrWrongCell, addr)}
	}
	if all && time.Since(ledAt) > r.c.MajorityTimeout && s.majorityGone(r.resolver.known(), round) {
		return fmt.Errorf("%w: most members of this node's cell have ended, and kept nothing with which they could come back; start the process again: it founds a new cell with the others, or joins theirs", fault.ErrNoQuorum)
	}
	if time.Since(ledAt) > r.c.MajorityTimeout {
		r.setObstacle(r.silentAddresses(r.resolver.known(), round))
	}
	return nil
}

package leadership

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/storage"
)

// FoundAnswer is what a node tells about itself to one that asks: another one during founding, or the leader of a cell
// before it takes the node in.
type FoundAnswer struct {
	Cell    string
	ID      string
	Server  raft.ServerID
	Peers   []string          // IDs, sorted
	Founded *storage.Founding // the list by which it runs
	Joins   bool              // it is fresh and waits to be taken in
	CellID  string            `json:",omitempty"` // hexadecimal, of the cell that it is in; "" = none, or a release that does not tell
	Asker   raft.ServerID     `json:",omitempty"` // who in its cell has the ID of the node that asks; "" = nobody, or a release that does not tell

	Confirms bool              `json:",omitempty"` // it holds a list before it runs by it; older releases run at once
	Holds    *storage.Founding `json:",omitempty"` // the founding list that it holds, while it is in no cell
	JoinOnly bool              `json:",omitempty"` // it founds no cell

	Life string `json:",omitempty"` // a random number of its process
	Twin string `json:",omitempty"` // where another process than the one that told its life runs as the same member; "" = nowhere

	Expect   int    `json:",omitempty"`         // it founds a cell with all who are there, once they are so many; 0 = it does not
	Diskless bool   `json:"Fleeting,omitempty"` // it has no disk: what it was before its start is gone
	Clock    uint64 `json:",omitempty"`         // the epoch of a cell that is founded now, by its clock; 0 = a release that does not tell
	Epoch    uint64 `json:",omitempty"`         // of the cell that it is in
	Led      bool   `json:",omitempty"`         // that cell has a leader, by what it knows

	Trial time.Duration `json:",omitempty"` // what is left of its trial; 0 = nothing, or a release without trials
	Voted bool          `json:",omitempty"` // it has no vote now, and had one since its start
}

// WantsVote reports whether the node wants a vote in a cell without disks, also if it does not ask.
func (a FoundAnswer) WantsVote() bool { return a.Expect > 0 || a.Voted }

const foundAnswerMax = 64 << 10

// ParseFoundAnswer reads one.
func ParseFoundAnswer(b []byte) (a FoundAnswer, err error) {
	if len(b) > foundAnswerMax {
		return a, fmt.Errorf("%w: %d bytes", wire.ErrMessage, len(b))
	}
	if err := json.Unmarshal(b, &a); err != nil {
		return a, fmt.Errorf("%w: %w", wire.ErrMessage, err)
	}
	return a, nil
}

// ErrOtherDisk refuses a node that has the ID of a member without being that member.
func ErrOtherDisk(id string) error {
	return fmt.Errorf("%w: node %s is a member with another disk; this one is new or was wiped, and may have forgotten a vote or an acknowledged write; it can take the place of the old one: chubby replace %s", fault.ErrWrongCell, id, id)
}

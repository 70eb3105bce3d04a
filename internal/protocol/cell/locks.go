package cell

import (
	"time"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// One part of a list of locks ends when this many locks were examined, readable or not, or when it
// has this many holders. So each call is cheap, whichever principal makes it.
const (
	maxLocksExamined  = 10_000
	maxHoldersPerPart = 10_000
)

// Locks responds to a question about locks from a state. A list leaves out the locks that principal
// may not read.
func Locks(root *state.State, principal string, c *wire.LocksCall) (*wire.LocksAnswer, error) {
	a := &wire.LocksAnswer{Revision: root.Revision(), Epoch: root.Epoch()}
	add := func(path string) int {
		l := wire.LockAt{Path: path, State: lockState(root, path)}
		l.Ahead = root.Ahead(path, c.Session, c.Seq)
		l.Held = make([]wire.HeldTime, len(l.State.Holders))
		if c.Delays {
			l.Delay = time.Duration(root.Lock(path).Delay) * time.Millisecond
		}
		a.Locks = append(a.Locks, l)
		return len(l.Held)
	}
	if !c.Below {
		if !root.Allowed(principal, c.Path, command.RightRead) {
			return nil, rule.PermissionError(principal, c.Path, command.RightRead)
		}
		add(c.Path)
		return a, nil
	}
	last, examined, holders := "", 0, 0
	list := root.Locked
	if c.Delays {
		list = root.Delayed
	}
	list(c.Path, c.After, func(path string) bool {
		if examined == maxLocksExamined || holders >= maxHoldersPerPart || len(a.Locks) == int(c.Most) {
			a.Next = last
			return false
		}
		examined++
		last = path
		if root.Allowed(principal, path, command.RightRead) {
			holders += add(path)
		}
		return true
	})
	return a, nil
}

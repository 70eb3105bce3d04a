package cell

import (
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A part of the locks ends when so many were looked at, readable or not, or when so many holders are in it. So it costs little,
// whoever asks.
const (
	looksMost   = 10_000
	holdersMost = 10_000
)

// Locks answers a question about locks from a state. A list leaves out what principal may not read.
func Locks(root *state.State, principal string, c *wire.LocksCall) (*wire.LocksAnswer, error) {
	a := &wire.LocksAnswer{Revision: root.Revision(), Epoch: root.Epoch()}
	add := func(path string) int {
		l := wire.LockAt{Path: path, State: lockState(root, path)}
		l.Ahead = root.Ahead(path, c.Session, c.Seq)
		l.Held = make([]wire.HeldTime, len(l.State.Holders))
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
	last, looks, holders := "", 0, 0
	root.Locked(c.Path, c.After, func(path string) bool {
		if looks == looksMost || holders >= holdersMost || len(a.Locks) == int(c.Most) {
			a.Next = last
			return false
		}
		looks++
		last = path
		if root.Allowed(principal, path, command.RightRead) {
			holders += add(path)
		}
		return true
	})
	return a, nil
}

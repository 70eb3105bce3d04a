// Package level lets members of different releases form one cell while it is upgraded, one node after the other.
package level

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Every node says in the hello which feature level it has. The cell's level is part of the state. The cell leader raises it by a
// command to the lowest level among the members, when all of them answer. Commands of that level are proposed only afterwards. A
// node stops if it meets a level above its own, because it could not execute what follows.

// Release is that of this release. A release that adds a command, an operation or a condition, or another form of one,
// has the next level, and names it in command.LevelOf. So has one in which members rely on something new of each other.
const Release = 5

// Witness is the level from which a cell of two may have a witness, which is a voter that is no node.
const Witness = 5

// Contents is the level from which members give clients directories with the contents of files.
const Contents = 4

// Caches is the level from which members pass on to the cell leader what clients ask that cache.
const Caches = 4

// LocalReads is the level from which members promise each other read leases, and answer what they read before from memory.
const LocalReads = 3

// ErrRelease ends a node that cannot execute what the others do. Nothing but another release helps: not another start.
var ErrRelease = errors.New("open the node with the release that the other members run")

// ErrNewer says what to do about something that this release does not know.
var ErrNewer = fmt.Errorf("a newer release wrote it; %w", ErrRelease)

// Early is what a call gets that needs more than the cell's level. Nothing of it is in the log.
func Early(need uint32) error {
	return fmt.Errorf("%w: the call needs feature level %d, which a cell has when every member runs a release that knows it; upgrade the others first", fault.ErrConflict, need)
}

// Speaks returns an error if a node of the given level cannot execute what may follow a state.
func Speaks(root *state.State, level uint32) error {
	if need := root.Level(); need > level {
		return fmt.Errorf("the cell uses feature level %d, this release knows those up to %d; %w", need, level, ErrRelease)
	}
	return nil
}

// Apply executes a command of an entry if a node of the given level knows it.
func Apply(m *state.Machine, l *raft.Log, raw []byte, level uint32) (command.Result, error) {
	if need := command.LevelOf(raw); need > level {
		return command.Result{}, fmt.Errorf("a command of feature level %d, this release knows those up to %d; %w", need, level, ErrNewer)
	}
	r, err := m.Apply(l.Index, l.Term, raw)
	if err != nil {
		err = Undecodable(err)
	}
	return r, err
}

// Undecodable says whether an entry is of another release or damaged.
func Undecodable(err error) error {
	if errors.Is(err, command.ErrKind) || errors.Is(err, command.ErrVersion) {
		return fmt.Errorf("%w; %w", err, ErrNewer)
	}
	return fmt.Errorf("%w: %w", fault.ErrCorrupt, err)
}

// Package audit checks that the members of a cell have the same state.
//
// Members that executed the same log differ only if a machine computed or stored something wrongly. To detect that, the state machine
// keeps a running hash. A node's [Marks] are the values of this hash at the last few multiples of 1,000 entries. [Judge] finds the
// marks that a majority of the voters has. With [Compare], which Marks.Differ calls, a member finds out whether it differs and must
// stop.
//
// The package is pure except for the mutex of Marks. Package leadership decides when to ask the members.
package audit

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/storage"
)

// kept is how many marks a node remembers: members that compare them are less than so many thousand entries apart.
const kept = 8

// Marks are the newest marks that a node has passed, in the order of their indexes.
type Marks struct {
	sync.Mutex
	list   []state.Mark // replaced, never changed
	agreed uint64       // the last index at which this node had the hash of a majority
}

// Passed notes the mark of a state if it is a new one.
func (m *Marks) Passed(root *state.State) {
	index, hash := root.HashAt()
	m.Lock()
	defer m.Unlock()
	if n := len(m.list); index != 0 && (n == 0 || m.list[n-1].Index < index) {
		m.list = append(slices.Clone(m.list[max(0, n+1-kept):]), state.Mark{Index: index, Hash: hash})
	}
}

// Jumped forgets the marks of a state that was replaced by a snapshot's: they are no longer what this node stands for.
func (m *Marks) Jumped(root *state.State) {
	m.Lock()
	m.list = nil
	m.Unlock()
	m.Passed(root)
}

// Newest gives them. The list must not be changed.
func (m *Marks) Newest() []state.Mark {
	m.Lock()
	defer m.Unlock()
	return m.list
}

// AgreedIndex is the last index at which this node is known to have had the hash of a majority.
func (m *Marks) AgreedIndex() uint64 {
	m.Lock()
	defer m.Unlock()
	return m.agreed
}

// Differ compares this node's marks with what Judge found. The error says that the node must not go on.
func (m *Marks) Differ(found []state.Mark) error {
	m.Lock()
	defer m.Unlock()
	agreed, err := Compare(m.list, found)
	m.agreed = max(m.agreed, agreed)
	return err
}

// Compare gives the last index at which a member has what was found, or says where it has something else.
func Compare(own, found []state.Mark) (agreed uint64, err error) {
	for _, m := range own {
		var others []string
		for _, f := range found {
			if f.Index == m.Index && f.Hash != m.Hash {
				others = append(others, fmt.Sprintf("%016x", f.Hash))
			}
		}
		same := slices.Contains(found, m)
		switch {
		case same && others == nil:
			agreed = m.Index
		case same:
			return agreed, fmt.Errorf("%w: state: at index %d its hash is %016x here and %s on other voters, and no majority has the same; Recover the directory of the member that is right, or Restore a backup, and let the others join again with empty ones",
				fault.ErrCorrupt, m.Index, m.Hash, strings.Join(others, ", "))
		case others != nil:
			return agreed, storage.Corruptf("state", "at index %d its hash is %016x here and %s on a majority of the voters", m.Index, m.Hash, others[0])
		}
	}
	return agreed, nil
}

// Judge gives, for the indexes of which it is known, the mark that a majority of the voters has; and where the voters
// Differ and none can have a majority, all their marks. open means that they differ, and that voters who have not said
// anything of that index could still make a majority; with final they are taken for lost.
//
// Each hash covers those before it. So who agrees at one index agrees at all that are smaller, and what was open there is
// settled.
func Judge(voters []raft.ServerID, said map[raft.ServerID][]state.Mark, final bool) (found []state.Mark, open bool) {
	votes := make(map[uint64]map[state.Mark]int) // by index
	for _, id := range voters {
		for _, m := range said[id] {
			if votes[m.Index] == nil {
				votes[m.Index] = make(map[state.Mark]int)
			}
			votes[m.Index][m]++
		}
	}
	decided := false
	for _, index := range slices.Backward(slices.Sorted(maps.Keys(votes))) {
		var first state.Mark // the one with the most votes
		missing := len(voters)
		for m, n := range votes[index] {
			missing -= n
			if n > votes[index][first] {
				first = m
			}
		}
		most := votes[index][first]
		switch {
		case most > len(voters)/2:
			found, decided = append(found, first), true
		case decided || len(votes[index]) == 1:
		case most+missing > len(voters)/2 && !final:
			open = true
		default:
			found = slices.AppendSeq(found, maps.Keys(votes[index]))
		}
	}
	return found, open
}

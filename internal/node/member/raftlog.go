package member

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// raftLog is the store's log as raft has it. It keeps three promises that raft does not make:
//
// What a term admitted is proposed in that term or not at all. The term has made uncacheable what the commands change, and had
// clients drop it; another one knows nothing of that. Nothing before this could make sure of it: however late a goroutine looks
// at the term, raft may lose it and win another before it takes the entry. Here the entry has its term, and is not in the log.
//
// Some entries stay below the newest snapshot, also when so many were written beside it that raft would keep those alone. See
// trailingFloor. And what a member needs next that is given a snapshot, or that was: see Node.owed.
//
// And it deletes no entry that was executed; see Node.Overwritten.
type raftLog struct {
	raft.LogStore
	covered func() (index, term uint64) // by the newest snapshot
	owed    func() (entries uint64)     // so many of the newest stay
	changed *atomic.Bool                // raft has read a change of members, as it does with all behind the newest snapshot when it begins

	executed    func() (index uint64) // raft has given entries up to this one to the state machine
	overwritten func(index uint64)    // stops the node
}

// errExecuted refuses to delete an entry that was executed.
var errExecuted = errors.New("the entry was executed")

// executed returns the index of the last entry that raft has given to the state machine.
func (n *Node) executed() uint64 {
	if r := n.raft.Load(); r != nil {
		return r.AppliedIndex()
	}
	return 0
}

// Overwritten stops the node for good, because the cell leader lacks an entry that the node has
// executed. The node's state is not the cell's any more, and its locks may have other holders.
// Its directory keeps the entry, for Recover.
func (n *Node) Overwritten(index uint64) {
	why := fmt.Sprintf("the cell has lost log entry %d, which this node has executed: "+
		"the directory of another member was probably set back to an older copy", index)
	if err := n.store.Lose(why); err != nil {
		n.Fail(err)
	}
}

// errFormerTerm means that an entry was admitted in another term than that in which raft took it. raft steps down over it.
var errFormerTerm = errors.New("admitted in a former term")

// admittedIn marks an entry, on its way through raft, with the term that admitted it. Nobody stores the mark: the store has
// checksums in that place, of another length.
func admittedIn(term uint64, data []byte) raft.Log {
	mark := make([]byte, markBytes)
	binary.LittleEndian.PutUint64(mark, term)
	return raft.Log{Data: data, Extensions: mark}
}

const markBytes = 9

func (l raftLog) GetLog(index uint64, e *raft.Log) error {
	err := l.LogStore.GetLog(index, e)
	if err == nil && e.Type == raft.LogConfiguration && index > 1 && !l.changed.Load() {
		l.changed.Store(true)
	}
	return err
}

func (l raftLog) StoreLogs(entries []*raft.Log) error {
	for _, e := range entries {
		if len(e.Extensions) == markBytes && binary.LittleEndian.Uint64(e.Extensions) != e.Term {
			return errFormerTerm
		}
	}
	for _, e := range entries {
		if len(e.Extensions) == markBytes {
			e.Extensions = nil // on the leader, where nobody else has the entry yet
		}
	}
	return l.LogStore.StoreLogs(entries)
}

func (l raftLog) DeleteRange(from, to uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	covered, _ := l.covered()
	if first := max(from, covered+1); first <= min(to, l.executed()) {
		l.overwritten(first)
		return errExecuted
	}
	if to < last { // what a snapshot covers; else it is what the leader does not have, or everything
		if to = min(to, covered-min(covered, trailingFloor), last-min(last, l.owed())); to < from {
			return nil
		}
	}
	return l.LogStore.DeleteRange(from, to)
}

// IsMonotonic is for raft, which asks for it.
func (l raftLog) IsMonotonic() bool {
	m, ok := l.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

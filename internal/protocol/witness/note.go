package witness

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// valueMost bounds what is read of a register.
const valueMost = 4 << 10

// note is the value in the register. Releases of feature level 5 may know only the fields up to
// Free, and drop the others when they write. So the zero value of each other field claims nothing.
type note struct {
	Cell    string          // its id
	Witness raft.ServerID   // by which raft knows it
	Term    uint64          // of what follows
	Holders []raft.ServerID // sorted
	Since   time.Time       // when these became the holders, for people
	Writes  uint64          // so far, so that no two values are equal
	Free    bool            // the cell is given up, and another one may take the register

	Writer    string   `json:",omitzero"` // random name of the process that wrote this value
	Committed Position `json:",omitzero"` // a committed entry; a node without it has an old disk
	Acked     Position `json:",omitzero"` // with two holders: no later entry was acknowledged to one alone
	Diskless  Lineage  `json:",omitzero"` // set if the members have no disks
}

// Lineage names a cell without disks. After a restart of all its members, such a cell is founded
// again with the same name and a greater epoch.
type Lineage struct {
	Name  string
	Epoch uint64
}

// succeeds reports whether l is a later founding of the cell old.
func (l Lineage) succeeds(old Lineage) bool {
	return old != Lineage{} && l.Name == old.Name && l.Epoch > old.Epoch
}

// parseNote decodes a register's value, and reports whether it is a note.
func parseNote(value []byte) (n note, ok bool) {
	if len(value) > valueMost || json.Unmarshal(value, &n) != nil {
		return note{}, false
	}
	return n, true
}

// name writes who the holders are from now on.
func (n *note) name(term uint64, holders []raft.ServerID) {
	n.Term, n.Acked = term, Position{}
	if !slices.Equal(n.Holders, holders) {
		n.Holders, n.Since = holders, time.Now()
	}
}

// seenBy returns what the note means to a node whose log ends at last.
func (n *note) seenBy(self raft.ServerID, last Position) Seen {
	holder := slices.Contains(n.Holders, self)
	return Seen{
		Term:   n.Term,
		Holder: holder || last.Covers(n.Acked),
		Only:   holder && len(n.Holders) == 1,
	}
}

// outdates reports whether the note proves that a candidate's disk was set back. The candidate asks
// for term, and its log ends at last. A node that went on alone was in the note's term, or about to
// stand in it, so it never asks for a lower one.
func (n *note) outdates(self raft.ServerID, term uint64, last Position) bool {
	if !slices.Contains(n.Holders, self) {
		return false // it gets no vote anyway, unless its log covers Acked
	}
	return last.Before(n.Committed) || len(n.Holders) == 1 && term < n.Term
}

package witness

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// valueBytesMax is the size of the largest register value that is decoded.
const valueBytesMax = 4 << 10

// registerValue is the value in the register, as JSON. Releases of feature level 5 may know only
// the fields up to Free, and drop the others when they write. So the zero value of each other field
// claims nothing.
type registerValue struct {
	Cell    string          // the cell's id, in hexadecimal
	Witness raft.ServerID   // the witness's server id in raft's configuration
	Term    uint64          // the term in which the holders were named
	Holders []raft.ServerID // the nodes that have all that the witness acknowledged, sorted
	Since   time.Time       // when the holders last changed; only for display
	Writes  uint64          // counts the writes, so that no two values are equal
	Free    bool            // the cell is given up, and another one may take the register

	Writer    string   `json:",omitzero"` // random name of the process that wrote this value
	Committed Position `json:",omitzero"` // a committed entry; a node without it has an old disk
	Acked     Position `json:",omitzero"` // with two holders: no later entry was acknowledged to one alone
	Diskless  Lineage  `json:",omitzero"` // set if the members have no disks
}

// Lineage names a cell without disks. After a restart of all its members, such a cell is
// bootstrapped again with the same name and a greater epoch.
type Lineage struct {
	Name  string
	Epoch uint64
}

// isSuccessorOf reports whether l is a later bootstrap of the cell old.
func (l Lineage) isSuccessorOf(old Lineage) bool {
	return old != Lineage{} && l.Name == old.Name && l.Epoch > old.Epoch
}

// parseValue decodes a register's value, and reports whether it is a registerValue.
func parseValue(value []byte) (n registerValue, ok bool) {
	if len(value) > valueBytesMax || json.Unmarshal(value, &n) != nil {
		return registerValue{}, false
	}
	return n, true
}

// setHolders names the term and the holders from now on.
func (n *registerValue) setHolders(term uint64, holders []raft.ServerID) {
	n.Term, n.Acked = term, Position{}
	if !slices.Equal(n.Holders, holders) {
		n.Holders, n.Since = holders, time.Now()
	}
}

// seenBy returns what the value means to a node whose log ends at last.
func (n *registerValue) seenBy(self raft.ServerID, last Position) Seen {
	holder := slices.Contains(n.Holders, self)
	return Seen{
		Term:   n.Term,
		Holder: holder || last.Covers(n.Acked),
		Only:   holder && len(n.Holders) == 1,
	}
}

// provesOldDisk reports whether the value proves that a candidate's disk was rolled back. The
// candidate asks for a vote in term, and its log ends at last. A node that continued alone was in
// the value's term, or about to campaign in it, so it never asks for a lower term.
func (n *registerValue) provesOldDisk(self raft.ServerID, term uint64, last Position) bool {
	if !slices.Contains(n.Holders, self) {
		return false // the node gets no vote anyway, unless its log covers Acked
	}
	return last.Before(n.Committed) || len(n.Holders) == 1 && term < n.Term
}

package fresh

import (
	"fmt"

	"github.com/chubbygo/chubby/internal/node/join"
)

// This file models bootstrap with Peers: three pods whose nodes know each other's addresses. Pod a
// has the smallest ID. Disks are numbered. The replacement of a lost disk has the next number, and
// therefore another server ID.

// list is a bootstrap list, which names the initial voters of a cell and identifies that cell. It
// has three bits for the disk number of each pod, and above them the list's own number.
type list uint16

const elsewhere list = 1<<15 | 0o777 // an unrelated cell with the same name

func (l list) at(i int) uint8              { return uint8(l >> (3 * i) & 7) }
func (l list) with(i int, disk uint8) list { return l&^(7<<(3*i)) | list(disk)<<(3*i) }
func (l list) number() int                 { return int(l >> 9 & 63) }
func (l list) disks() list                 { return l & 0x1ff }

func (l list) String() string {
	if l == elsewhere {
		return "[another cell]"
	}
	s := fmt.Sprint("[", l.number(), ":")
	for i := range 3 {
		if d := l.at(i); d != 0 {
			s += fmt.Sprint(" ", pods[i], d)
		}
	}
	return s + "]"
}

// role is a disk's relation to the cell or list that it has stored.
type role uint8

const (
	saves   role = iota // may have saved a list, and does not run Raft
	bound               // has committed to starting Raft with its list and no other
	runs                // runs Raft, as a bootstrap member or a voter
	learner             // was admitted, and has no vote yet
	removed             // was removed permanently
)

// disk is a node's stored state, which the node also reports to its peers. A number of 0 means that
// the node did not respond.
type disk struct {
	number uint8
	role   role
	list   list
}

func (d disk) String() string {
	return fmt.Sprintf("%d %s %v", d.number, [...]string{"has saved", "is bound to", "runs in", "learns in", "was removed from"}[d.role], d.list)
}

// town is one state of the bootstrap model.
type town struct {
	disk  [3]disk
	up    [3]bool
	heard [3][3]disk // heard[i][j] is the response of j to i since i last acted
	away  [3]disk    // each pod's previous disk, if that disk can come back
	cells [2]cell    // the cells that have had a leader
	lost  uint8      // how many disks were lost
	back  uint8      // how many disks came back
	stray uint8      // how many requests reached a node of another cell
}

type cell struct{ list, voters list }

// founding is the bootstrap model, with the number of each kind of fault that may happen.
type founding struct {
	lost, back, stray uint8
	timely            bool // no node changes its disk between its response and the end of that round
	steady            bool // nodes stop only to change disks
	recovered         bool // pod a was recovered, and runs alone in a new epoch of its cell
	judge             func(view) step
}

func (m founding) first() town {
	s := town{disk: [3]disk{{number: 1}, {number: 1}, {number: 1}}}
	if m.recovered {
		alone := list(1<<9).with(0, 1)
		s.disk[0] = disk{1, runs, alone}
		s.cells[0] = cell{alone, alone.disks()}
	}
	return s
}

func (m founding) next(s town, emit emit[town]) {
	for i := range 3 {
		m.fate(s, i, emit)
		if s.up[i] && (s.disk[i].role == saves || s.disk[i].role == bound) {
			m.ask(s, i, emit)
			m.act(s, i, emit)
		}
	}
	elect(s, emit)
	for k := range s.cells {
		if s.cells[k].list != 0 {
			m.lead(s, k, emit)
		}
	}
}

// fate emits the events that can happen to pod i.
func (m founding) fate(s town, i int, emit emit[town]) {
	d := s.disk[i]
	t := s
	if t.heard[i] = [3]disk{}; s.up[i] {
		if t.up[i] = false; !m.steady {
			emit(t, true, "$i stops", i, i)
		}
	} else if d.role != removed {
		t.up[i] = true
		emit(t, false, "$i starts", i, i)
	}
	t.up[i] = false
	if s.lost < m.lost && (s.up[i] || d.list != 0) && s.bears(i) {
		t := t
		t.lost++
		t.disk[i] = disk{number: max(d.number, s.away[i].number) + 1}
		emit(t, true, "$i loses its disk", i, i)
		if m.back > 0 && s.away[i] == (disk{}) {
			t.away[i] = d
			emit(t, true, "$i gets another disk for a while", i, i)
		}
	}
	if s.back < m.back && s.away[i] != (disk{}) {
		t := t
		t.back++
		t.disk[i], t.away[i] = s.away[i], d
		for j := range 3 {
			if m.timely {
				t.heard[j][i] = disk{}
			}
		}
		emit(t, true, "$i has its old disk back", i, i)
	}
}

// bears reports whether every cell tolerates the loss of disk i. It checks cells that have had a
// leader, and cells that may elect a leader because a quorum has committed to their bootstrap list.
func (s *town) bears(i int) bool {
	fine := func(c cell) bool {
		all, left, part := 0, 0, 0
		for j := range 3 {
			if v := c.voters.at(j); v != 0 {
				all++
				if d := s.disk[j]; d.number == v && d.role != saves && d.list == c.list {
					part++
					if j != i {
						left++
					}
				}
			}
		}
		return 2*part <= all || 2*left > all
	}
	for _, c := range s.cells {
		if !fine(c) {
			return false
		}
	}
	for _, d := range s.disk {
		if (d.role == bound || d.role == runs) && d.list != s.cells[0].list && d.list != s.cells[1].list && !fine(cell{d.list, d.list.disks()}) {
			return false
		}
	}
	return true
}

// ask emits the steps in which node i queries its peers.
func (m founding) ask(s town, i int, emit emit[town]) {
	for j := range 3 {
		if j == i {
			continue
		}
		t := s
		if t.heard[i][j] = s.disk[j]; s.up[j] && t != s {
			emit(t, false, "$i asks $j", i, j)
		}
		if s.stray < m.stray {
			t.stray++
			t.heard[i][j] = disk{number: 7, role: runs, list: elsewhere}
			emit(t, true, "$i asks at the address of $j, where another cell is", i, j)
		}
	}
}

// act emits the step that the bootstrap rules prescribe for node i.
func (m founding) act(s town, i int, emit emit[town]) {
	d, t := s.disk[i], s
	t.heard[i] = [3]disk{}
	early := false // acting before all running peers have responded counts as a fault
	for j := range 3 {
		early = early || j != i && s.up[j] && s.heard[i][j] == (disk{})
	}
	switch v := m.judge(view{i, d, s.heard[i]}); v.do {
	case join.Save:
		t.disk[i].list = v.list
		emit(t, early, "$i saves a new list", i, i)
	case join.Bind:
		t.disk[i].role, t.disk[i].list = bound, v.list
		emit(t, early, "$i is bound to its list", i, i)
	case join.Run:
		t.disk[i].role, t.disk[i].list = runs, v.list
		emit(t, early, "$i starts raft", i, i)
	case join.Renew:
		t.disk[i] = disk{number: max(d.number, s.away[i].number) + 1}
		emit(t, early, "$i begins as a new disk", i, i)
	case join.Ask:
		if v.list == elsewhere {
			t.disk[i].role, t.disk[i].list = runs, elsewhere
			emit(t, true, "$i is taken in by another cell", i, i)
		}
	}
}

// count returns how many voters a cell has, and how many of them are running.
func (s *town) count(c cell) (all, up int) {
	for i := range 3 {
		if v := c.voters.at(i); v != 0 {
			all++
			if d := s.disk[i]; s.up[i] && d == (disk{v, runs, c.list}) {
				up++
			}
		}
	}
	return all, up
}

// elect emits the election of a newly bootstrapped cell's first leader.
func elect(s town, emit emit[town]) {
	for i := range 3 {
		l := s.disk[i].list
		if s.disk[i].role != runs || l == elsewhere || l == s.cells[0].list || l == s.cells[1].list {
			continue
		}
		if all, up := s.count(cell{l, l.disks()}); 2*up > all {
			k := 0
			if s.cells[0].list != 0 {
				k = 1
			}
			t := s
			t.cells[k] = cell{l, l.disks()}
			emit(t, false, "the cell that $i founded has a leader", i, i)
		}
	}
}

// lead emits the steps of the Raft leader of cell k.
func (m founding) lead(s town, k int, emit emit[town]) {
	c := s.cells[k]
	all, up := s.count(c)
	if 2*up <= all {
		return
	}
	for i := range 3 {
		member, d, t := c.voters.at(i), s.disk[i], s
		if member == d.number || !s.up[i] {
			continue
		}
		waits := d.role == saves && m.judge(view{i, d, s.heard[i]}) == step{join.Ask, c.list}
		switch {
		case member != 0 && waits && 2*up > all-1:
			t.cells[k].voters = c.voters.with(i, 0)
			emit(t, false, "the cell removes the old disk of $i, whose new one waits", i, i)
		case member == 0 && waits:
			t.disk[i].role, t.disk[i].list, t.heard[i] = learner, c.list, [3]disk{}
			emit(t, false, "the cell takes $i in", i, i)
		case member == 0 && d.role == learner && d.list == c.list:
			t.disk[i].role, t.cells[k].voters = runs, c.voters.with(i, d.number)
			emit(t, false, "the cell gives $i a vote", i, i)
		case d.role == runs && d.list == c.list:
			t.disk[i].role, t.up[i] = removed, false
			emit(t, false, "$i hears that it was removed", i, i)
		}
	}
}

func (founding) bad(s town) string {
	if s.cells[1].list != 0 {
		return "two cells had a leader"
	}
	for i := range 3 {
		if s.disk[i].number > 6 {
			return "disk after disk"
		}
	}
	return ""
}

// good reports whether all nodes are voters of one cell. A disk that came back after its removal
// may wait for an operator.
func (m founding) good(s town) bool {
	for _, c := range s.cells {
		all, up := s.count(c)
		for i := range 3 {
			if s.disk[i].role == removed && m.back > 0 {
				up++
				all = 3
			}
		}
		if all == 3 && up == 3 {
			return true
		}
	}
	return false
}

func (founding) show(s town) string {
	text := ""
	for i := range 3 {
		text += fmt.Sprint(pods[i], s.disk[i])
		if !s.up[i] {
			text += ", down"
		}
		text += "; "
	}
	return text
}

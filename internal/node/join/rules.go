package join

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// What a node decides from what it knows and was told. Nothing here has a clock, a disk or a network. internal/test/robust/fresh
// searches all that can happen to three nodes that go by these functions.

// Seeker is a node that does not run raft yet, as far as it matters for its way into a cell.
type Seeker struct {
	Cell, ID string
	Server   raft.ServerID     // this disk
	Peers    map[string]string // ID to address; a node that is not in it joins
	Join     []string          // addresses of others
	JoinOnly bool              // it never founds
	Expect   int               // without Peers it founds a cell with all at Join, once they are so many; 0: it only joins

	List  storage.Founding // the founding list that its disk has saved; without servers: none
	Bound bool             // it runs by that list, and by no other as long as it is this disk
}

// Heard is what came from one address: what somebody told of himself, or why nothing came.
type Heard struct {
	leadership.FoundAnswer
	Err error

	at string
}

// Action is what a Seeker does next. Whatever it does, it asks all addresses anew before it judges again.
type Action uint8

const (
	Wait  Action = iota // nothing: Step.Why tells for what
	Save                // sync Step.List in the place of the one that the disk has saved
	Bind                // sync that this disk runs by Step.List
	Run                 // start raft by the list that it is bound to
	Renew               // take another incarnation, which has no list: this disk is no more
	Ask                 // ask at Step.Addrs to be taken in by Step.Cell
)

// Step is what a Seeker does next.
type Step struct {
	Do    Action
	List  storage.Founding // to Save, Bind or Run
	Cell  string           // the cell to ask, hexadecimal; "" = whichever it is
	Addrs []string         // who named it
	Why   error            // it waits
}

// Addrs are the addresses to ask in each round.
func (s Seeker) Addrs() []string {
	var list []string
	for _, id := range slices.Sorted(maps.Keys(s.Peers)) {
		if id != s.ID {
			list = append(list, s.Peers[id])
		}
	}
	for _, addr := range s.Join {
		if addr != s.Peers[s.ID] && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	if s.gathers() && s.Bound { // whoever it counts on is asked until he has gone, named or not
		for _, server := range s.List.Servers {
			if addr := string(server.Address); !slices.Contains(list, addr) {
				list = append(list, addr)
			}
		}
	}
	return list
}

// gathers reports whether the node founds with all who are there, and not with Peers.
func (s Seeker) gathers() bool { return s.Expect > 0 && len(s.Peers) == 0 }

// Judge is the step after a round in which each of Addrs was asked once, all of them after the step before. epoch is that of a cell
// which is founded now, by this node's clock.
func (s Seeker) Judge(round map[string]Heard, epoch uint64) Step {
	if s.gathers() && len(s.List.Servers) > 0 && s.late(round) {
		return Step{Do: Renew} // and then it joins that cell
	}
	if s.Bound {
		return s.stand(round)
	}
	t := s.tally(round)
	if c := t.cells[s.cellID()]; c != nil {
		return Step{Do: Bind, List: s.List}
	}
	var known []*reportedCell
	for _, id := range slices.Sorted(maps.Keys(t.cells)) {
		if c := t.cells[id]; s.counts(c, t) {
			known = append(known, c)
		}
	}
	switch {
	case len(known) > 1:
		return wait(t.twoCells())
	case len(known) == 1:
		return s.meet(known[0])
	case len(t.cells) > 0:
		return wait(t.fewName(), slices.Concat(t.silent, t.mute)...)
	case len(s.Peers) == 0 && len(s.Join) > 0 && !s.gathers():
		return Step{Do: Ask, Addrs: s.Join} // members of an old release do not tell that they are in a cell
	case s.JoinOnly:
		return wait(fmt.Errorf("%w: this node has no state and was opened with JoinOnly, so it waits until a cell takes it in; if its disk is not mounted, mount it; if the disks of all members are lost, restore a backup; only if there was never a cell, open it without JoinOnly", fault.ErrNoLeader), slices.Concat(t.silent, t.mute)...)
	case s.gathers():
		return s.gather(t, epoch)
	}
	return s.found(t, epoch)
}

// late reports whether another cell runs than that of the list which the node has saved.
func (s Seeker) late(round map[string]Heard) bool {
	own := s.cellID()
	for _, h := range round {
		if h.Err == nil && h.Cell == s.Cell && h.CellID != "" && h.CellID != own {
			return true
		}
	}
	return false
}

// wait says why a node waits, and who is silent.
func wait(why error, silent ...error) Step {
	if len(silent) > 0 {
		why = fmt.Errorf("%w: %w", why, errors.Join(silent...))
	}
	return Step{Why: why}
}

// meet is the step of a node that knows of one cell.
func (s Seeker) meet(c *reportedCell) Step {
	in := c.list != nil && has(*c.list, s.Server)
	switch {
	case len(s.List.Servers) > 0 && (in || c.list == nil):
		return Step{Do: Renew} // it may have been counted for that list, or for its own
	case in:
		return Step{Do: Bind, List: *c.list} // the founder has a release that does not wait for the others
	}
	return Step{Do: Ask, Cell: c.id, Addrs: c.addrs}
}

// gather is the step of a node that founds with all who are there, when nobody is in a cell.
func (s Seeker) gather(t *tally, epoch uint64) Step {
	addrs := map[string]string{s.ID: t.own}
	for id, h := range t.fresh {
		addrs[id] = h.at
	}
	there := slices.Sorted(maps.Keys(addrs))
	ids := there[:min(len(there), rule.VotersMax)]
	switch {
	case len(t.mute) > 0:
		return wait(errors.New("all who are named must answer once to found the cell, for they may be in one"), t.mute...)
	case t.own == "":
		return wait(fmt.Errorf("%w: none of the addresses of Join leads to this node yet", fault.ErrNoLeader))
	case len(there) < s.Expect:
		return wait(fmt.Errorf("%w: %d of %d expected nodes are there: %s", fault.ErrNoLeader, len(there), s.Expect, strings.Join(there, ", ")))
	case !slices.Contains(ids, s.ID):
		return wait(fmt.Errorf("%w: %s found the cell, and then take this node in", fault.ErrNoLeader, strings.Join(ids, ", ")))
	}
	return s.agree(t, epoch, ids, addrs)
}

// found is the step of a node that founds with Peers, when nobody is in a cell.
func (s Seeker) found(t *tally, epoch uint64) Step {
	ids := slices.Sorted(maps.Keys(s.Peers))
	// When all of several Peers are in no cell, there is none that lives without the addresses of Join. One node alone cannot tell.
	silent := t.silent
	if len(ids) < 2 {
		silent = t.mute
	}
	switch {
	case !slices.Contains(ids, s.ID):
		return wait(fmt.Errorf("%w: %s is not in Peers, so it waits until they have founded the cell and take it in", fault.ErrNoLeader, s.ID), slices.Concat(t.silent, t.mute)...)
	case len(silent) > 0:
		return wait(errors.New("all of Peers must be up once to found the cell"), silent...)
	}
	return s.agree(t, epoch, ids, s.Peers)
}

// agree is a founder's step towards a list that all founders save. ids are theirs, sorted: the first one writes the list, and the others
// take it from there.
func (s Seeker) agree(t *tally, epoch uint64, ids []string, addrs map[string]string) Step {
	if s.ID != ids[0] {
		l := t.fresh[ids[0]].Holds
		if l != nil && l.Epoch > s.List.Epoch && has(*l, s.Server) {
			return Step{Do: Save, List: *l}
		}
		return wait(fmt.Errorf("waiting for %s, which has the smallest ID, to found the cell", ids[0]))
	}
	clocks := []uint64{epoch}
	list := storage.Founding{Servers: []raft.Server{{Suffrage: raft.Voter, ID: s.Server, Address: raft.ServerAddress(addrs[s.ID])}}}
	stale := false
	var slow []string // to take the list
	for _, id := range ids[1:] {
		a := t.fresh[id]
		if a.Clock > 0 {
			clocks = append(clocks, a.Clock)
		}
		list.Servers = append(list.Servers, raft.Server{Suffrage: raft.Voter, ID: a.Server, Address: raft.ServerAddress(addrs[id])})
		switch {
		case a.Holds == nil && !a.Confirms: // a release that takes a list when somebody runs by it
		case a.Holds == nil:
			slow = append(slow, id)
		case !same(*a.Holds, s.List):
			slow = append(slow, id)
			stale = stale || a.Holds.Epoch >= s.List.Epoch
			list.Epoch = max(list.Epoch, a.Holds.Epoch+1)
		}
	}
	list.Epoch = max(list.Epoch, s.List.Epoch+1, latest(clocks))
	slices.SortFunc(list.Servers, func(a, b raft.Server) int { return strings.Compare(string(a.ID), string(b.ID)) })
	switch {
	case stale || !sameServers(list, s.List):
		return Step{Do: Save, List: list}
	case len(slow) == 0:
		return Step{Do: Bind, List: s.List}
	}
	return wait(fmt.Errorf("waiting for %s to take the founding list", strings.Join(slow, ", ")))
}

// clockMost is how far a founder's clock may be ahead of most founders' and still count: a day, in milliseconds.
const clockMost = 24 * 60 * 60 * 1000

// latest is the epoch of a cell whose founders have these clocks. The furthest ahead counts, because resources refuse the sequencers of
// a smaller epoch than they have seen, and the founder's own clock may be behind. One that is far ahead of most is wrong: if it counted,
// the cell that comes after this one could not have a greater epoch.
func latest(clocks []uint64) (epoch uint64) {
	slices.Sort(clocks)
	most := clocks[len(clocks)/2]
	for _, c := range clocks {
		if c <= most || c-most <= clockMost {
			epoch = c
		}
	}
	return epoch
}

// stand is the step of a node that is bound to a list: it runs raft when most of the list do, and begins as a new disk when so many
// are elsewhere that this can never be.
func (s Seeker) stand(round map[string]Heard) Step {
	own := s.cellID()
	t := s.tally(round)
	here, gone := 1, 0
	var missing []string
	for _, server := range s.List.Servers {
		if server.ID == s.Server {
			continue
		}
		runs, lost := false, s.gathers() && s.gone(server.ID, round)
		for _, h := range round {
			if h.Err != nil || h.Cell != s.Cell || transport.NodeID(h.Server) != transport.NodeID(server.ID) {
				continue
			}
			cell, same := cellOf(h.FoundAnswer), h.Server == server.ID
			runs = runs || same && cell == own
			switch {
			case cell == own:
			case cell == "" && same: // it takes newer lists only
				lost = lost || h.Holds != nil && h.Holds.Epoch > s.List.Epoch
			case cell == "" || same:
				lost = true
			default: // another disk of this ID in another cell proves nothing if the address may have passed to a stranger
				c := t.cells[cell]
				lost = lost || c != nil && s.counts(c, t)
			}
		}
		switch {
		case runs:
			here++
		case lost:
			gone++
		default:
			missing = append(missing, transport.NodeID(server.ID))
		}
	}
	for _, h := range round {
		if h.Err == nil && h.Cell == s.Cell && h.CellID == own { // raft runs there, so most of the list did
			return Step{Do: Run, List: s.List}
		}
	}
	// Lists of Peers are all made of the same nodes, so two majorities share one. Lists of who was there may have few nodes in common.
	n := len(s.List.Servers)
	need := n/2 + 1
	if s.gathers() {
		need = n
	}
	switch {
	case here >= need:
		return Step{Do: Run, List: s.List}
	case n-gone < need:
		return Step{Do: Renew}
	}
	cure := "; start them"
	if s.gathers() {
		cure = ", or until their addresses have left the name"
	}
	return wait(fmt.Errorf("%w: the cell is founded, and waits for %s%s", fault.ErrNoQuorum, strings.Join(missing, ", "), cure), t.mute...)
}

// gone reports whether a server has ended for good, as one without a disk does: everybody who is named answers, and nobody is that
// server. Who is named and silent may be any of those that are missed, and live on behind a cut.
func (s Seeker) gone(id raft.ServerID, round map[string]Heard) bool {
	for _, addr := range s.Join {
		if h, ok := round[addr]; !ok || h.Err != nil {
			return false
		}
	}
	for _, h := range round {
		if h.Err == nil && h.Server == id {
			return false
		}
	}
	return true
}

// majorityGone is asked of a node that runs raft, has no disk, and has missed its cell's leader for long. List are the voters of the
// cell, Join is who was named lately, and named who is named now. It reports whether so many voters have ended that there can never be a
// majority: they are gone, or another process has their ID.
func (s Seeker) majorityGone(named []string, round map[string]Heard) bool {
	if !slices.ContainsFunc(named, func(addr string) bool { h := round[addr]; return h.Err == nil && h.Server == s.Server }) {
		return false // names that do not tell of this node need not tell of others who live
	}
	ended := 0
	for _, server := range s.List.Servers {
		over := s.gone(server.ID, round)
		for _, h := range round {
			over = over || h.Err == nil && h.Cell == s.Cell && h.Diskless && h.Server != server.ID && h.ID == transport.NodeID(server.ID)
		}
		if over && server.ID != s.Server {
			ended++
		}
	}
	return 2*ended >= len(s.List.Servers)
}

// laterCell is asked of a node that runs raft and has no disk. Two groups that were not told of each other may have founded two cells,
// and each has its leader. Resources side with the later one, so the members of the earlier one are to end. It gives the address at
// which a member of a later one is; "" = nobody told of any.
func (s Seeker) laterCell(cell string, epoch uint64, round map[string]Heard) (addr string) {
	for _, addr := range s.Join {
		h, ok := round[addr]
		if ok && h.Err == nil && h.Cell == s.Cell && h.Led && h.CellID != cell && (h.Epoch > epoch || h.Epoch == epoch && h.CellID > cell) {
			return addr
		}
	}
	return ""
}

// tally is a round, sorted.
type tally struct {
	asked  int                      // addresses of others
	cells  map[string]*reportedCell // by cell ID
	fresh  map[string]Heard         // by ID: Peers that are in no cell
	silent []error                  // of the other Peers
	mute   []error                  // at the addresses of Join
	own    string                   // the address of Join that leads to this node
}

// reportedCell is a cell that somebody named.
type reportedCell struct {
	id    string
	addrs []string // who named it
	disks []raft.ServerID
	list  *storage.Founding // its founding list; nil: nobody told it
	// One of Peers, at its address, began the cell alone: it was recovered or restored, or was there before the others.
	single bool
}

func (s Seeker) tally(round map[string]Heard) *tally {
	t := &tally{cells: make(map[string]*reportedCell), fresh: make(map[string]Heard)}
	ids := make(map[string]string) // by address
	for id, addr := range s.Peers {
		ids[addr] = id
	}
	for _, addr := range s.Addrs() {
		h, ok := round[addr]
		if !ok {
			h.Err = fault.ErrClosed
		}
		id := ids[addr]
		if h.Err == nil && h.Server == s.Server && id == "" {
			t.own = cmp.Or(t.own, addr)
			continue // one of Join leads to this node
		}
		t.asked++
		if h.Err == nil && h.Cell == s.Cell {
			if cell := cellOf(h.FoundAnswer); cell != "" {
				c := t.cells[cell]
				if c == nil {
					c = &reportedCell{id: cell}
					t.cells[cell] = c
				}
				c.addrs, c.disks = append(c.addrs, addr), append(c.disks, h.Server)
				if c.list == nil {
					c.list = h.Founded
				}
				c.single = c.single || id != "" && h.ID == id && h.Founded != nil && len(h.Founded.Servers) == 1 && has(*h.Founded, h.Server)
				continue
			}
		}
		err := h.Err
		if err == nil {
			err = s.suits(id, h.FoundAnswer)
		}
		switch {
		case err != nil && id != "":
			t.silent = append(t.silent, fmt.Errorf("peer %s at %s: %w", id, addr, err))
		case err != nil:
			t.mute = append(t.mute, fmt.Errorf("%s: %w", addr, err))
		case id != "":
			t.fresh[id] = h
		case !s.gathers() || h.Cell != s.Cell || h.Expect == 0 || h.JoinOnly: // it founds nothing with this node
		case t.fresh[h.ID].ID == "" && h.ID != s.ID:
			h.at = addr
			t.fresh[h.ID] = h
		case t.fresh[h.ID].Server != h.Server: // else he has two addresses
			t.mute = append(t.mute, fmt.Errorf("%w: %s: another node calls itself %s, too; give each its own ID", fault.ErrWrongCell, addr, h.ID))
		}
	}
	return t
}

// counts reports whether a cell that does not run by this node's list is one to believe in: a single address may have passed to a
// node of another cell with the same name. One that does not count is as good as silence, so nobody founds beside it.
func (s Seeker) counts(c *reportedCell, t *tally) bool {
	if len(s.Peers) == 0 {
		return true // Join alone: whoever answers, as long as all name the same
	}
	return 2*len(c.addrs) > t.asked || len(s.List.Servers) == 0 && c.list != nil && has(*c.list, s.Server) ||
		slices.ContainsFunc(c.disks, func(id raft.ServerID) bool { return has(s.List, id) }) ||
		c.single && len(t.cells) == 1 && len(t.silent) == 0
}

// suits checks that an answer from somebody who is in no cell is that of the peer that should be id, if there should be one, and
// that it wants the same cell.
func (s Seeker) suits(id string, a leadership.FoundAnswer) error {
	peers := slices.Sorted(maps.Keys(s.Peers))
	switch {
	case a.Cell != s.Cell && s.gathers():
		return nil // of another cell, at a name that both have
	case a.Expect > 0 && a.Expect != s.Expect && s.gathers():
		return fmt.Errorf("%w: it expects %d nodes, not %d; Expect must be equal on every node", fault.ErrBadOptions, a.Expect, s.Expect)
	case a.Cell != s.Cell:
		return fmt.Errorf("%w: it belongs to cell %q, not %q; check Options.Cell, Peers and Join", fault.ErrWrongCell, a.Cell, s.Cell)
	case id != "" && a.ID != id:
		return fmt.Errorf("%w: node %q answers there; check Options.Peers", fault.ErrWrongCell, a.ID)
	case transport.NodeID(a.Server) != a.ID:
		return fmt.Errorf("%w: server %q calls itself %q", wire.ErrMessage, a.Server, a.ID)
	case !slices.Equal(a.Peers, peers) && (id != "" || len(a.Peers) > 0):
		return fmt.Errorf("%w: its Peers are %q, ours %q; Peers must be equal on every node", fault.ErrBadOptions, a.Peers, peers)
	case id != "" && a.JoinOnly && !s.JoinOnly:
		return fmt.Errorf("%w: it was opened with JoinOnly, and founds no cell", fault.ErrBadOptions)
	}
	return nil
}

// twoCells names them all: to be taken in is for ever, so while two answer the node asks neither.
func (t *tally) twoCells() error {
	var list []string
	for _, id := range slices.Sorted(maps.Keys(t.cells)) {
		list = append(list, fmt.Sprintf("%s is in cell %s", strings.Join(t.cells[id].addrs, ", "), id))
	}
	return fmt.Errorf("%w: the addresses of Peers and Join lead to %d cells: %s; take out those of the other cell", fault.ErrWrongCell, len(t.cells), strings.Join(list, "; "))
}

// fewName says why a cell that answers is not believed in.
func (t *tally) fewName() error {
	if len(t.cells) > 1 {
		return t.twoCells()
	}
	for _, c := range t.cells {
		return fmt.Errorf("%w: only %s of %d addresses is in a cell, %s, and might be a stranger to the others; start those, or take addresses that are gone out of Peers and Join",
			fault.ErrNoQuorum, strings.Join(c.addrs, ", "), t.asked, c.id)
	}
	return nil
}

// cellID names the cell that runs by the list which the node has saved.
func (s Seeker) cellID() string {
	if len(s.List.Servers) == 0 {
		return "none"
	}
	id := CellID(s.Cell, s.List)
	return hex.EncodeToString(id[:])
}

func has(l storage.Founding, id raft.ServerID) bool {
	return slices.ContainsFunc(l.Servers, func(s raft.Server) bool { return s.ID == id })
}

func same(a, b storage.Founding) bool { return a.Epoch == b.Epoch && sameServers(a, b) }

// sameServers goes by disks: addresses may differ.
func sameServers(a, b storage.Founding) bool {
	return slices.EqualFunc(a.Servers, b.Servers, func(a, b raft.Server) bool { return a.ID == b.ID })
}

// cellOf names the cell that a node is in, "" if it does not tell.
func cellOf(a leadership.FoundAnswer) string {
	if a.CellID == "" && a.Founded != nil { // a release that does not tell it
		id := CellID(a.Cell, *a.Founded)
		return hex.EncodeToString(id[:])
	}
	return a.CellID
}

// standing is how a node stands in its cell, as far as it can tell by itself.
type standing struct {
	listed bool // raft's latest configuration has it
	votes  bool // with a vote
	wants  bool // it has no disk, or it was taken in to get a vote and has not had one yet
	led    bool // it leads, or has heard from the leader lately
	home   bool // the address recorded for it is the one at which it is
	called bool // somebody whom it does not know wants to speak raft to it
}

// known reports whether the node knows how it stands. Else it asks the cell leader: its own log may be older than its
// membership, or newer than what is committed.
func (s standing) known() bool { return s.listed && s.led && s.home && !s.called }

// begs reports whether the node is to ask for its vote.
func (s standing) begs() bool { return s.listed && !s.votes && s.wants }

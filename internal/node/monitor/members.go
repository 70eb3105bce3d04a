package monitor

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/transport"
)

// silentAfter is how long a member must be silent before the log says so. A restart of its process takes less.
const silentAfter = 2 * time.Second

// memberWatch logs which members are silent, and which came, went or got a vote. Only the cell leader logs, but every node keeps the
// list of members, so that a new leader knows what is new. It belongs to the goroutine of Run.
type memberWatch struct {
	*Monitor
	last   []raft.Server // the members at the last check
	silent map[raft.ServerID]*notice.State
	fresh  map[string]*freshNode // by node ID
}

// freshNode is a node with an empty disk that asks for the place of the member with its ID.
type freshNode struct {
	since, seen time.Time // when it was seen waiting first, and last
	waits       notice.State
	by          string // who removed the old disk; "" while that is a member
}

func (w *memberWatch) check() {
	before, servers := w.last, w.node.Configuration().Servers
	w.last = servers
	term := w.node.Term()
	if term == nil || !term.Stands() {
		w.forgetAllBut(nil) // the next leader sees for itself
		w.fresh = nil
		return
	}
	w.Writes.Add(0, 0)
	if w.fresh == nil {
		w.silent, w.fresh = make(map[raft.ServerID]*notice.State), make(map[string]*freshNode)
	}
	now, tolerated := time.Now(), w.node.Tolerated()
	if before != nil {
		w.logChanges(before, servers, tolerated)
	}
	w.logFresh(now)
	w.forgetAllBut(servers)
	for _, s := range servers {
		if s.ID != w.node.Server() {
			_, silent := term.Contact(s.ID)
			w.logSilence(s.ID, now, silent, tolerated)
		}
	}
}

// forgetAllBut ends the silence of all members that are not in keep.
func (w *memberWatch) forgetAllBut(keep []raft.Server) {
	for id := range w.silent {
		if !slices.ContainsFunc(keep, func(s raft.Server) bool { return s.ID == id }) {
			w.CellHistory.ended(Silent, transport.NodeID(id))
			delete(w.silent, id)
		}
	}
}

// logSilence takes note that a member answered last d ago.
func (w *memberWatch) logSilence(server raft.ServerID, now time.Time, d time.Duration, tolerated int) {
	if w.silent[server] == nil {
		w.silent[server] = new(notice.State)
	}
	state, id := w.silent[server], transport.NodeID(server)
	if d < max(silentAfter, w.transport.Silence()) {
		w.CellHistory.ended(Silent, id)
		if state.Ends() {
			w.log.Info("member answers", "member", id, "tolerated", tolerated)
		}
		return
	}
	w.CellHistory.lasts(Event{Kind: Silent, Who: id}, d)
	if !state.Lasts(now, d) {
		return
	}
	attrs := []any{"member", id, "since", round(d), "tolerated", tolerated}
	if err := w.transport.Trouble(server); err != nil {
		attrs = append(attrs, "cause", err.Error())
	}
	if d >= time.Minute {
		attrs = append(attrs, "cure", "start it again, or if its disk is lost: chubby replace "+id)
	}
	w.log.Warn("member silent", attrs...)
}

// logChanges logs how two lists of members differ.
func (w *memberWatch) logChanges(before, after []raft.Server, tolerated int) {
	gone := make(map[string]raft.Server, len(before))
	for _, s := range before {
		gone[transport.NodeID(s.ID)] = s
	}
	for _, s := range after {
		id := transport.NodeID(s.ID)
		old, known := gone[id]
		delete(gone, id)
		switch f := w.fresh[id]; {
		case !known && f != nil && f.by != "": // its old disk went at an earlier check
			w.log.Info("member replaced", "member", id, "by", f.by)
			delete(w.fresh, id)
		case !known:
			w.log.Info("member taken in", "member", id, "addr", string(s.Address))
		case old.ID != s.ID:
			w.log.Info("member replaced", "member", id, "by", w.replacedBy(old.ID))
		case old.Address != s.Address:
			w.log.Info("member moved", "member", id, "addr", string(s.Address), "before", string(old.Address))
		}
		if s.Suffrage == raft.Voter && (old.ID != s.ID || old.Suffrage != raft.Voter) {
			w.log.Info("member votes", "member", id, "tolerated", tolerated)
		}
		if s.Suffrage != raft.Voter && old.ID == s.ID && old.Suffrage == raft.Voter {
			w.log.Warn("member lost its vote", "member", id, "tolerated", tolerated)
		}
	}
	for id, old := range gone {
		if f := w.fresh[id]; f != nil {
			f.by = w.replacedBy(old.ID)
		} else {
			w.log.Info("member removed", "member", id, "tolerated", tolerated)
		}
	}
}

// replacedBy says who replaced a disk. The cell does so by itself when the disk was silent for AutoReplace. It does so sooner only
// if an operator asks, or if members have no disks and the process was restarted.
func (w *memberWatch) replacedBy(old raft.ServerID) string {
	if after := w.c.AutoReplace; after > 0 && w.silent[old] != nil && w.silent[old].For() >= after-2*checkEvery {
		return "AutoReplace"
	}
	if w.c.Diskless {
		return "restart"
	}
	return "operator"
}

// logFresh logs which fresh nodes ask for the place of a member, and what they wait for.
func (w *memberWatch) logFresh(now time.Time) {
	for _, asks := range w.node.Fresh() {
		if w.fresh[asks.ID] == nil {
			w.fresh[asks.ID] = &freshNode{since: now}
		}
		f := w.fresh[asks.ID]
		f.seen = now
		if f.by == "" && f.waits.Lasts(now, now.Sub(f.since)) {
			w.log.Info("fresh node waits", "member", asks.ID, "addr", asks.Addr, "cause", asks.Waits)
		}
	}
	maps.DeleteFunc(w.fresh, func(_ string, f *freshNode) bool { return now.Sub(f.seen) > time.Minute }) // it has given up
}

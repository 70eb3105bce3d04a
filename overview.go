package chubby

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/chubbygo/chubby/internal/node/monitor"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// PastEvent is something that happened in the last hour. Fields that do not belong to its Kind are zero. Names that are too long
// have an ellipsis in their middle.
type PastEvent struct {
	Kind   PastKind
	Time   time.Time     // when it happened, or began
	Who    string        // the node or session that it is about
	Before string        `json:",omitempty"` // who led before
	Path   string        `json:",omitempty"` // the lock that it is about
	Locks  int           `json:",omitempty"` // of PastExpired and PastCrashed: how many locks the session held
	Lasted time.Duration `json:",omitempty"` // of PastLeader: for how long nobody had led the cell; of PastNoLeader and PastSilent: for how long it was so
	Open   bool          `json:",omitempty"` // it is still so
	More   int           `json:",omitempty"` // how many events of this Kind are left out that happened in the same minute
}

// PastKind is what happened.
type PastKind string

// What a node remembers for an hour. Status.Past has the first three, and Overview.Past the others.
const (
	PastLeader   PastKind = "leader"    // Who became the cell leader
	PastNoLeader PastKind = "no leader" // nobody led the cell
	PastSilent   PastKind = "silent"    // the member Who did not answer the cell leader
	PastElected  PastKind = "elected"   // Who won the election at Path
	PastExpired  PastKind = "expired"   // the session Who ended because its lease ran out; Path is one of the locks that it held
	PastCrashed  PastKind = "crashed"   // as PastExpired, but the session ended with its process; see Options.ReleaseOnCrash
)

// Minute tells how many writes the cell leader brought into the log in one minute, and how long they took there.
type Minute struct {
	Time        time.Time     // its begin
	Lasted      time.Duration // a minute, or less if it has only begun
	Writes      int
	Median, P99 time.Duration // about; half of the Writes took at most Median, and 99 of 100 at most P99; 0 if there were none
}

func pastOf(h *monitor.History) (past []PastEvent) {
	kinds := [...]PastKind{
		monitor.Led:        PastLeader,
		monitor.Leaderless: PastNoLeader,
		monitor.Silent:     PastSilent,
		monitor.Elected:    PastElected,
		monitor.Expired:    PastExpired,
		monitor.Crashed:    PastCrashed,
	}
	for _, e := range h.LastHour() {
		past = append(past, PastEvent{kinds[e.Kind], e.At, e.Who, e.Before, e.Path, int(e.Locks), e.Lasted, e.Open, int(e.More)})
	}
	return past
}

// Overview is who holds what in a cell, as one node knows it. It has at most 100 locks.
//
// Once there are access control lists, it names only locks that everybody may read, which is what a list with the line "*" says.
// Past has only events at paths that everybody could read when they happened, and ever since.
type Overview struct {
	ID   string    // of the node
	Time time.Time // when it was so: an earlier time if the node is cut off from the cell; zero if it has not caught up yet

	Locks                   []HeldLock  // first those that somebody waits for, the longest wait first; then elections, and the others, by path
	Waited, Elections, Held int         // how many there are of each of the three, with those that are left out
	Past                    []PastEvent // elections and expired sessions of the last hour, as far as the node saw; the oldest first
}

// HeldLock is a lock that somebody holds or waits for.
type HeldLock struct {
	LockInfo // Holders has the first three, and Ahead is not known

	More     int  // holders that are left out
	Election bool // who holds it leads, and whoever waits stands by: the file at Path was written by the winner

	// Longest is for how long the first of the Waiters has waited; see LockHolder.Held for Longest and AtLeast.
	Longest time.Duration
	AtLeast bool
}

// searchMost is longer than any name, in bytes: what people search for is kept for a moment.
const searchMost = 4096

// Overview tells who holds what, and what happened to elections and sessions, from the memory of this node. search chooses locks
// whose path or holder has these words in it; "" means all.
//
// However often it is called, it costs the node a small part of one processor. So it may wait, and with very many locks what it
// tells is some seconds old. It returns ErrOverloaded if ctx ends meanwhile.
func (n *Node) Overview(ctx context.Context, search string) (Overview, error) {
	if ctx == nil {
		return Overview{}, &Error{Op: "overview", Err: rule.ErrNilContext}
	}
	s, err := n.monitor.Survey(ctx, search[:min(len(search), searchMost)])
	if err != nil {
		return Overview{}, callError(ctx, "overview", "", err)
	}
	o := Overview{ID: n.opts.ID, Time: s.At, Waited: s.Waited, Elections: s.Elections, Held: s.Held}
	epoch := n.Status().Epoch
	for i := range s.Locks {
		l := &s.Locks[i]
		at := wire.LockAt{Path: l.Path, State: wire.LockState{Mode: l.Mode, Generation: l.Generation, Waiters: l.Waiters, Delayed: l.Delayed}}
		for _, h := range l.Holders {
			at.State.Holders = append(at.State.Holders, wire.LockHolder{Session: h.Session, Name: h.Name, Since: h.Since})
			at.Held = append(at.Held, s.Since(h.Since))
		}
		var longest wire.HeldTime
		if l.First > 0 {
			longest = s.Since(l.First)
		}
		o.Locks = append(o.Locks, HeldLock{lockInfoOf(&at, epoch), l.All - len(l.Holders), l.Election, longest.Time, longest.AtLeast})
	}
	n.monitor.LockHistory.HideUnreadable(n.member.Root())
	o.Past = pastOf(&n.monitor.LockHistory)
	return o, nil
}

// overviewCall asks another node for its Overview. A node of an older release gives its Status.
type overviewCall struct{ Search string }

type overviewAnswer struct {
	ID, Cell string
	Overview *Overview
}

func (n *Node) tellOverview(ctx context.Context, question []byte) ([]byte, error) {
	var q overviewCall
	if err := json.Unmarshal(question, &q); err != nil {
		return nil, fmt.Errorf("%w: %w", wire.ErrMessage, err)
	}
	o, err := n.Overview(ctx, q.Search)
	if err != nil {
		return nil, err
	}
	for {
		b, err := plainJSON(overviewAnswer{n.opts.ID, n.opts.Cell, &o})
		if err != nil || len(b) <= wire.MaxFoundPayload-1024 || len(o.Locks)+len(o.Past) == 0 {
			return b, err
		}
		o.Locks, o.Past = o.Locks[:len(o.Locks)*3/4], o.Past[(len(o.Past)+3)/4:] // paths may be long
	}
}

// ProbeOverview asks the nodes at o.Addrs as [Probe] does, and returns the [Overview] of the one that knows the latest. See
// [Node.Overview] for search.
//
// If no node answers, it returns the error of the first address. That is ErrConflict if the node there has an older release.
func ProbeOverview(ctx context.Context, o DialOptions, search string) (Overview, error) {
	question, err := json.Marshal(overviewCall{search})
	if err != nil {
		return Overview{}, callError(ctx, "probe", "", err)
	}
	o = o.withDefaults()
	list, err := probe(ctx, o, question)
	if err != nil {
		return Overview{}, callError(ctx, "probe", "", err)
	}
	var newest *Overview
	var why error
	for _, told := range list {
		var a overviewAnswer
		err := told.Err
		if err == nil {
			err = json.Unmarshal(told.Status, &a)
		}
		switch {
		case err == nil && a.Cell != o.Cell:
			err = fmt.Errorf("%w: node %q there is of cell %q, not %q", ErrWrongCell, a.ID, a.Cell, o.Cell)
		case err == nil && a.Overview == nil:
			err = fmt.Errorf("%w: node %q has an older release, which does not tell who holds what; upgrade it", ErrConflict, a.ID)
		case err == nil && (newest == nil || a.Overview.Time.After(newest.Time)):
			newest = a.Overview
		}
		if err != nil && why == nil {
			why = fmt.Errorf("%s: %w", told.Addr, err)
		}
	}
	if newest == nil {
		return Overview{}, callError(ctx, "probe", "", why)
	}
	return *newest, nil
}

package member

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/risk"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// This file brings the news of a save from the saver to all members; see steps 5 to 7 of the argument in package held.
// The saver is the Raft leader, or a follower that tells the leader. Each follower that holds a change asks the leader.

const (
	// savePatience is how long a Raft leader with Join and another voter waits for a save.
	savePatience = 2 * time.Second
	// heldPathsMax is how many bytes of paths a response may have. With their lengths, they fit into a frame.
	heldPathsMax = wire.MaxRPCPayload / 4
)

// releases is what a member knows of saves, beside its held.Table.
type releases struct {
	savedIndex uint64 // of the first state on this node's disk, if the mirror has its keys; set before Raft runs

	saved      atomic.Uint64 // the newest revision that this node has saved, or has been told of as the Raft leader
	waived     atomic.Uint64 // the newest revision that this Raft leader has released without a save
	freeTerm   atomic.Uint64 // a term whose Raft leader holds nothing
	askedAfter atomic.Uint64 // FastGet has asked the Raft leader after it had seen this revision
	hasOddSync atomic.Bool   // only one of this follower and its Raft leader waits for the mirror

	due        chan struct{}                      // cap 1: wakes runReleases
	stopAsking atomic.Pointer[context.CancelFunc] // ends a follower's question, because it has another one
}

// NoteSaved releases the changes up to a revision that every later cell will have. Its calls may overlap.
func (n *Node) NoteSaved(revision uint64) {
	for saved := n.releases.saved.Load(); n.held != nil && revision > saved; saved = n.releases.saved.Load() {
		if n.releases.saved.CompareAndSwap(saved, revision) {
			n.release(revision)
			n.askAnew()
		}
	}
}

// AwaitWriters waits until as many writes have arrived since the last release as it has confirmed, or ctx ends.
func (n *Node) AwaitWriters(ctx context.Context) {
	n.AwaitState(ctx, func(root *state.State) bool { return n.held == nil || n.held.HaveWritersReturned(root.Revision()) })
}

// StillLeads reports whether this node is the Raft leader, and no later one had been elected when the call began.
// While calls are frequent, a read lease spares them the round trip.
func (n *Node) StillLeads(ctx context.Context) bool {
	term := n.proposer.route().term
	if term == nil || n.VotesAlone() {
		return term != nil
	}
	_, err := term.LocalIndex(ctx)
	return err == nil
}

// SaveRisk returns why a crash of all replicas could undo confirmed writes, although this node has SyncAlways or its
// Raft leader has. The zero value means that it knows no reason.
func (n *Node) SaveRisk() risk.Risk {
	switch {
	case n.releases.waived.Load() > n.releases.saved.Load():
		return risk.UnsavedWrites(savePatience)
	case n.releases.hasOddSync.Load():
		return risk.OddSync(n.held == nil)
	}
	return risk.Risk{}
}

func (n *Node) release(revision uint64) {
	n.held.Release(revision)
	n.wakeReaders()
}

// askAnew makes runReleases look at the table and at the saved revision again.
func (n *Node) askAnew() {
	if stop := n.releases.stopAsking.Load(); stop != nil {
		(*stop)()
	}
	life.Wake(n.releases.due)
}

// runReleases plays this node's part under each Raft leader, until the node stops.
func (n *Node) runReleases() {
	for n.Life().Err() == nil {
		switch r := n.proposer.route(); {
		case r.term != nil && n.held != nil:
			n.releases.hasOddSync.Store(false)
			n.leadReleases(r)
			n.releases.waived.Store(0) // A follower does not learn of the save that would end the risk.
		case r.term == nil && r.server != "":
			n.followReleases(r)
		default:
			n.releases.hasOddSync.Store(false)
			for n.awaitReleaseWork(r, nil) {
			}
		}
	}
}

// awaitReleaseWork waits for a wake-up or the timer, which may be nil. It returns false if the route has changed,
// or the node has stopped.
func (n *Node) awaitReleaseWork(r route, timer <-chan time.Time) bool {
	select {
	case <-n.releases.due:
	case <-timer:
	case <-r.changed:
	case <-n.Life().Done():
	}
	return !life.IsClosed(r.changed) && n.Life().Err() == nil
}

// leadReleases wakes the saver for held changes. With Join, it also releases those that the store does not take.
func (n *Node) leadReleases(r route) {
	var (
		oldest, saved uint64
		deadline      time.Time // of the oldest change; zero if it may wait for ever
		isWaiving     bool      // since saved
		timer         <-chan time.Time
	)
	for isLeading := true; isLeading; isLeading = n.awaitReleaseWork(r, timer) {
		if now := n.releases.saved.Load(); now != saved {
			saved, isWaiving = now, false
		}
		if now := n.held.Oldest(); now != oldest {
			oldest, deadline = now, time.Now().Add(savePatience)
		}
		if timer = nil; oldest == 0 {
			continue
		}
		life.Wake(n.opts.SaveDue)
		switch left := time.Until(deadline); {
		case n.opts.Head != nil:
		case !n.hasOtherVoters():
			timer = time.After(savePatience) // Nothing else wakes this loop for a new voter.
		case left > 0 && !isWaiving:
			timer = time.After(left)
		default:
			revision := n.Root().Revision()
			if isWaiving = true; n.releases.waived.Swap(revision) <= saved {
				n.logSaveRisk()
			}
			n.release(revision)
		}
	}
}

func (n *Node) hasOtherVoters() bool {
	return slices.ContainsFunc(witness.Nodes(n.Committed()).Servers, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && s.ID != n.Server()
	})
}

func (n *Node) logSaveRisk() {
	if r := n.SaveRisk(); r.Fix != "" {
		n.log.Warn("a setting puts the cell at risk", "option", string(risk.Mirror), "cause", r.Cause, "cure", r.Fix)
	}
}

// followReleases asks the Raft leader at once, which shows the leader's Sync, and then while this node holds a change
// or has saved one.
func (n *Node) followReleases(r route) {
	var told *wire.SavedCall // the last question with a response
	for pause := pace.Retries(); ; {
		ctx, cancel := context.WithCancel(r.ctx)
		n.releases.stopAsking.Store(&cancel) // first, so that no news is missed
		q := wire.SavedCall{Saved: n.releases.saved.Load()}
		if n.held != nil && told != nil {
			q.Awaited, q.Unknown = n.held.Oldest(), n.held.Unknown()
		}
		var retry <-chan time.Time
		if told == nil || q.Awaited != 0 || q.Saved != told.Saved {
			if err := n.askReleases(ctx, r, q); err == nil {
				told = &q
				pause.Reset()
				life.Wake(n.releases.due)
			} else {
				retry = time.After(pause.Next())
			}
		}
		if cancel(); !n.awaitReleaseWork(r, retry) {
			return
		}
	}
}

// refreshReleases lets a follower learn what the Raft leader has released by now. Without a response it gives up soon.
func (n *Node) refreshReleases(ctx context.Context, seen uint64) {
	if r := n.proposer.route(); r.term == nil && r.server != "" {
		soon, cancel := context.WithTimeout(ctx, n.opts.HeartbeatTimeout)
		defer cancel()
		if _ = n.askReleases(soon, r, wire.SavedCall{}); ctx.Err() == nil {
			n.releases.askedAfter.Store(seen)
		}
	}
}

// askReleases sends q to the Raft leader, and releases what the response allows.
func (n *Node) askReleases(ctx context.Context, r route, q wire.SavedCall) error {
	root := n.Root() // first, so that a leader that is still known afterwards has led this term, or leads a later one
	var a wire.SavedAnswer
	b, err := n.transport.Call(ctx, r.server, wire.KindSaved, wire.Encode(nil, &q))
	if err == nil {
		a, err = wire.Decode[wire.SavedAnswer](b)
	}
	if err != nil && !errors.Is(err, transport.ErrNoHandler) { // An older release holds nothing.
		return err
	}
	isOdd := n.opts.HasMirror && (a.Holds && n.held == nil || a.IsRelaxed && n.held != nil)
	if wasOdd := n.releases.hasOddSync.Swap(isOdd); isOdd && !wasOdd {
		n.logSaveRisk()
	}
	switch _, leader := n.Raft().LeaderWithID(); {
	case n.held == nil:
	case a.Holds:
		n.held.Release(a.Released)
		if a.HasPaths {
			n.held.Narrow(q.Unknown, a.Paths)
		}
		n.wakeReaders()
	case leader != r.server:
		return transport.ErrNotLeader
	default:
		n.releases.freeTerm.Store(root.Term())
		n.release(root.Revision())
	}
	return nil
}

// answerSaved is the Raft leader's side of askReleases.
func (n *Node) answerSaved(ctx context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
	q, err := wire.Decode[wire.SavedCall](question)
	switch {
	case err != nil:
		return nil, err
	case n.proposer.route().term == nil:
		return nil, transport.ErrNotLeader
	case n.held == nil:
		return wire.Encode(nil, &wire.SavedAnswer{IsRelaxed: n.opts.HasMirror}), nil
	}
	n.NoteSaved(q.Saved)
	a := wire.SavedAnswer{Holds: true}
	if q.Unknown != 0 {
		if _, err := n.awaitRevision(ctx, q.Unknown); err != nil {
			return nil, err
		}
		a.Paths, a.HasPaths = n.held.Paths(q.Unknown, heldPathsMax)
	}
	if !a.HasPaths {
		if err := n.awaitRelease(ctx, q.Awaited, command.ReachTree, "/"); err != nil {
			return nil, err
		}
	}
	a.Released = n.Root().Revision() // first, because the changes of a state are held before it is readable
	if oldest := n.held.Oldest(); oldest != 0 {
		a.Released = min(a.Released, oldest-1)
	}
	return wire.Encode(nil, &a), nil
}

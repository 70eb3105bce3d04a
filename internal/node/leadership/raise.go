package leadership

import (
	"context"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/state/command"
)

// raise raises the cell's level as far as its members allow. It ends when nothing is left to raise.
func (t *Term) raise() {
	n := t.node
	for n.Root().Level() < n.Level {
		pause := time.NewTimer(5 * n.HeartbeatTimeout)
		select {
		case <-pause.C:
		case <-t.ctx.Done():
			pause.Stop()
			return
		}
		t.raiseOnce()
	}
}

// raiseFirst raises the level of a cell in which nothing has been done yet before anything is, so that the first calls find
// it as all later ones do. All founders have just answered each other; one that does not answer is waited for, but not for
// long.
func (t *Term) raiseFirst() {
	n := t.node
	if n.Root().Revision() > 1 || n.Root().Level() >= n.Level {
		return
	}
	ctx, cancel := context.WithTimeout(t.ctx, 5*n.HeartbeatTimeout)
	defer cancel()
	for !t.raiseOnce() && n.Pause(ctx, 5*pace.Retry) == nil {
	}
}

// raiseOnce reports whether all members told how much they know.
func (t *Term) raiseOnce() bool {
	n := t.node
	// Nobody is taken in meanwhile; see changer.add.
	if t.changer.begin(t.ctx, "raising the feature level") != nil {
		return false
	}
	defer t.changer.end()
	level := t.lowest()
	if level > n.Root().Level() && n.Log.Offer(t.number, &command.Command{Kind: command.KindRaiseLevel, Term: t.number, Level: level}) {
		n.Logger.Info("feature level raised", "level", level)
	}
	return level > 0
}

// lowest gives the lowest level of all members, 0 while one of them does not answer.
func (t *Term) lowest() uint32 {
	n := t.node
	level := n.Level
	for _, s := range n.nodes() {
		if s.ID == n.Server {
			continue
		}
		if _, silent, ok := n.Peers.Matched(s.ID); !ok || silent > 2*n.HeartbeatTimeout {
			return 0
		}
		level = min(level, n.Peers.Level(s.ID))
	}
	return level
}

package engine

import (
	"errors"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// explainPause returns the cause and the fix while IsPaused, and otherwise empty strings.
func (n *Incarnation) explainPause() (cause, fix string) {
	if !n.IsPaused() {
		return "", ""
	}
	return n.Mirror.ExplainPause()
}

// pauseError is explainPause as an error, or nil.
func (n *Incarnation) pauseError() error {
	if cause, fix := n.explainPause(); cause != "" {
		return errors.New(cure.Paused + ", because " + cause + "; " + fix)
	}
	return nil
}

// MirrorWait returns why the mirror keeps this node from bootstrapping a cell, or nil. Without Join, that
// includes a member that has lost its quorum.
func (n *Incarnation) MirrorWait() error {
	if n.headLease == nil || !life.IsClosed(n.Member.Running()) {
		return n.Joiner.MirrorWait()
	}
	if hasLeader, _ := n.Joiner.Standing(); hasLeader {
		return nil
	}
	return n.headKeeper.Countdown()
}

package member

import (
	"context"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// runAgeRefresher asks the leader for its index until the node stops. That keeps Age small and lets
// the node catch up after its start, even if nobody reads.
func (n *Node) runAgeRefresher() {
	behind := false
	var refreshedAt time.Time // when the last request began; zero if it failed, or went to another leader
	for {
		changed, idle := n.proposer.route().changed, !n.needsFreshAge()
		if idle && !n.isIdleRefreshDue(refreshedAt) {
			n.idle.skippedAt.Store(int64(n.clock.Boot()))
		} else {
			refreshedAt = time.Now()
			if err := n.refreshAge(idle); err != nil && n.Life().Err() == nil {
				refreshedAt = time.Time{}
				n.log.Debug("not in touch with the cell", "err", err)
			}
		}
		switch t := n.LeaderContact(); {
		case t.InContact:
			behind = false
		case t.Leader != "" && !behind:
			behind = true
			n.freshness.current.Swap(newUpToDatePeriod()).end()
		}
		select {
		case <-time.After(n.refreshPause(idle)):
		case <-n.freshness.wake:
		case <-changed:
			refreshedAt = time.Time{}
		case <-n.Life().Done():
			return
		}
	}
}

// isIdleRefreshDue reports whether an idle node must refresh Age now, and not after the next pause.
func (n *Node) isIdleRefreshDue(refreshedAt time.Time) bool {
	heartbeat := n.opts.HeartbeatTimeout
	age, _ := n.Age()
	if n.Leads() { // A quorum check for a read or a renewal does as well.
		return age > heartbeat*7/8
	}
	// Age also counts the time for which the machine was suspended.
	return max(time.Since(refreshedAt), age-2*heartbeat) > n.idleInterval()-heartbeat*3/4
}

// refreshPause returns the time until runAgeRefresher runs again. That is on a heartbeat tick. This
// node is awake then anyway, and so is the leader if their clocks agree.
func (n *Node) refreshPause(idle bool) time.Duration {
	pause, tick := n.opts.HeartbeatTimeout, n.heartbeatInterval()
	switch age, err := n.Age(); {
	case err != nil:
	case !idle:
		pause = max(pause-age, pause/2)
	case n.Leads():
		pause = max(pause-age+tick/4, tick)
	default:
		return pace.UntilNextTick(pause)
	}
	return pace.AlignToTick(pause, tick)
}

// noteFastGet has Age refreshed at the full rate from now on.
func (n *Node) noteFastGet() {
	// Many callers read at once, so do not write the flag again.
	if !n.opts.UsesFastGet.Load() {
		n.opts.UsesFastGet.Store(true)
		life.Wake(n.freshness.wake)
	}
}

// tryRefreshAge refreshes an Age that has grown while this node was idle. It waits only briefly,
// because FastGet must work without a quorum.
func (n *Node) tryRefreshAge(ctx context.Context) {
	if age, err := n.Age(); err == nil && age > n.opts.HeartbeatTimeout && n.sinceSkippedRefresh() < 2*n.opts.HeartbeatTimeout {
		ctx, cancel := context.WithTimeout(ctx, min(2*n.roundTrip()+pace.Tick/5, n.opts.HeartbeatTimeout))
		defer cancel()
		_, _ = n.Read(ctx) // If it fails, Age is still a true bound.
	}
}

// refreshAge asks the leader for a recent index, which usually needs no confirm round. If that
// fails, or if this node has not caught up yet, it makes a linearizable read.
func (n *Node) refreshAge(idle bool) error {
	ctx, cancel := context.WithTimeout(n.Life(), n.CallTimeout())
	defer cancel()
	// If the response is late, a nonvoter should learn soon whether it still has its leader.
	defer time.AfterFunc(n.opts.HeartbeatTimeout/2, n.transport.ResumeHeartbeats).Stop()
	if r := n.proposer.route(); r.server != "" && n.freshness.caughtUp.Load() && n.requestRecentIndex(r, idle) == nil {
		return nil
	}
	_, err := n.Read(ctx)
	return err
}

// requestRecentIndex asks the leader of route r for a recently confirmed index, and records the
// response. It gives up when the route changes.
func (n *Node) requestRecentIndex(r route, idle bool) error {
	ctx, cancel := context.WithTimeout(r.ctx, n.CallTimeout())
	defer cancel()
	var question []byte
	if idle {
		question = []byte(wire.RecentIdle)
	}
	sent := n.clock.Boot()
	answer, err := n.transport.Call(ctx, r.server, wire.KindRecent, question)
	if err != nil {
		return err
	}
	known, err := wire.Decode[wire.Recent](answer)
	if err != nil {
		return err
	}
	n.freshness.recordRoundTrip(n.clock.Boot() - sent)
	n.opts.Patience.Observe((n.clock.Boot() - sent) / 2) // the leader may have asked the others meanwhile
	n.recordConfirmation(known.Index, sent-known.Age)
	return nil
}

// answerRecent is the leader's side of requestRecentIndex. It starts a confirm round only if the
// last round is too old, so that all members share one round.
func (n *Node) answerRecent(ctx context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
	if n.proposer.route().term == nil || n.givesWay() {
		return nil, transport.ErrNotLeader
	}
	limit := n.opts.HeartbeatTimeout / 4
	if string(question) == wire.RecentIdle { // This node's own rounds are recent enough.
		limit += n.opts.HeartbeatTimeout
	}
	age, err := n.Age()
	if err != nil || age > limit {
		if _, err = n.Read(ctx); err == nil {
			age, err = n.Age()
		}
	}
	if err != nil {
		return nil, transport.ErrNotLeader
	}
	// Load the state after the age, so that the state is at least as new as the age says.
	return wire.Encode(nil, &wire.Recent{Index: n.root.Load().Index(), Age: age}), nil
}

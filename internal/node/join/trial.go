package join

import (
	"sync"
	"time"
)

// A process without a disk is on trial for a while after its start. If a new version of a program
// crashes soon after each start, the trial keeps its replicas from getting a majority of the votes,
// and from being ready. Package leadership decides when the trial matters. The process counts the
// time itself, so that an election does not restart it.

const (
	// trialMax is the length of a trial, unless AutoReplace is shorter than three times this.
	trialMax = 10 * time.Second
	// voteHeartbeats is ample time to get a vote that is due, in heartbeat time-outs.
	voteHeartbeats = 10
	// voteHeartbeatsMin is the least time that this takes.
	voteHeartbeatsMin = 3
)

// trial is the trial of this process. The zero value is one that has ended.
type trial struct {
	began  time.Time
	length time.Duration

	mu struct {
		sync.Mutex
		ended bool // before its time
	}
}

func newTrial(c Config) *trial {
	if !c.Diskless {
		return new(trial)
	}
	return &trial{began: time.Now(), length: min(c.AutoReplace/3, trialMax)}
}

func (t *trial) left() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.ended {
		return 0
	}
	return max(time.Until(t.began.Add(t.length)), 0)
}

func (t *trial) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.ended = true
}

// skipIfFirstStart ends the trial of a process that began before its cell was founded: there are no
// older replicas that the trial could protect. Epochs are milliseconds by the time of day. A cell that
// seems to be from the future shows only that a clock is wrong.
func (t *trial) skipIfFirstStart(cellEpoch, nowEpoch uint64) {
	cellAge := int64(nowEpoch - cellEpoch)
	slack := (t.length / 5).Milliseconds()
	if -slack <= cellAge && cellAge <= time.Since(t.began).Milliseconds() {
		t.end()
	}
}

// Trial gives what is left of this process's trial, 0 if it has ended or there is none.
func (r *Registrar) Trial() time.Duration { return r.trial.left() }

// HurryVote is called again and again by a caller that has waited for this node's vote since began,
// and gives up at deadline. It ends the trial as late as still leaves the time for the vote. A caller
// that allows too little time for any vote only polls, and ends no trial.
func (r *Registrar) HurryVote(began, deadline time.Time) {
	heartbeat := r.c.HeartbeatTimeout
	if deadline.Sub(began) >= voteHeartbeatsMin*heartbeat && time.Until(deadline) <= voteHeartbeats*heartbeat {
		r.trial.end()
	}
}

package head

import (
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/transport"
)

// This file tells people why a cell without Join waits, and for how long. No decision depends on it.

// TakeoverTime returns how long a cell without Join is down after a crash. promise is its longest lease plus lock-delay.
func (k *Keeper) TakeoverTime(voters int, promise time.Duration) time.Duration {
	return withDrift(term(voters, k.config.Grace) + promise)
}

// Countdown is Obstacle for a replica without Join and without a Raft leader. It also explains the wait for an empty
// mirror, and is nil while the cell may only be electing a Raft leader.
func (k *Keeper) Countdown() error {
	switch h := k.seen.Load(); {
	case k.failure.Load() != nil, h != nil && h.Phase != Running:
		return k.Obstacle(0)
	case h == nil:
		return k.observe(Head{}).obstacleIn(Head{})
	}
	return nil
}

// logSlowTakeover says why a replica with ReleaseOnCrash has had to wait for the head h, which it has claimed.
func (k *Keeper) logSlowTakeover(h Head) {
	if !k.config.Lease.hasStamps() || h.Phase != Dead {
		return
	}
	var causes, fixes []string
	add := func(cause, fix string) { causes, fixes = append(causes, cause), append(fixes, fix) }
	nameOf := func(server string) string { return transport.NodeID(raft.ServerID(server)) }
	var unproven []string
	for _, server := range without(h.unstruck(), []string{h.KeepsLock}) {
		unproven = append(unproven, nameOf(server))
	}
	if len(unproven) == 1 && len(h.Struck) > 0 && !h.rewardsGivingUp() {
		unproven = nil // A last voter stays on purpose, for a cause that is named below.
	}
	const fixProof = "give every replica ReleaseOnCrash, and check its CrashStatus; a dead machine, a deleted pod or a full /dev/shm may leave no proof"
	if !h.hasRoll() {
		add("no proof of an exit counts, because the last Raft leader lacked ReleaseOnCrash, or its cell had only just begun", fixProof)
	} else if len(unproven) > 0 {
		add("no proof shows the exit of "+strings.Join(unproven, ", "), fixProof)
	}
	if h.KeepsLock != "" {
		add("the survivor "+nameOf(h.KeepsLock)+" has kept a lock after its context ended", "unlock or resign when the context ends")
	}
	if lease := h.Roll.Owed - h.Roll.Delay; lease > 0 {
		add(fmt.Sprintf("a remote client or a replica without a vote had a session with a lease of %v", lease), "shorten that lease")
	}
	if h.Roll.Delay > 0 {
		add(fmt.Sprintf("a lock had a lock-delay of %v", h.Roll.Delay), "shorten that LockDelay")
	}
	if len(causes) > 0 {
		k.config.Logger.Warn("the takeover has waited for the last cell", "cause", strings.Join(causes, "; "), "cure", strings.Join(fixes, "; "))
	}
}

package member

import (
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/risk"
)

// snapshotRiskDelay is how long snapshots must keep failing before that is a risk.
const snapshotRiskDelay = time.Minute

// snapshotRetry spaces out the attempts after a failed snapshot, because each attempt may fill the
// disk and make proposals wait. It also reports the risk if the disk keeps refusing a snapshot that
// is due. Only compactor.run calls its methods.
type snapshotRetry struct {
	backoff      pace.Backoff
	notBefore    time.Time                 // the end of the pause after the last failure
	failingSince time.Time                 // when the disk first refused a due snapshot; zero after reset
	retryBytes   int64                     // the size of the log at which a due snapshot ignores the pause
	risk         atomic.Pointer[risk.Risk] // nil if there is none; any goroutine may read it
}

// recordFailure begins the next, longer pause, and returns its length.
func (r *snapshotRetry) recordFailure() time.Duration {
	pause := r.backoff.Next()
	r.notBefore = time.Now().Add(pause)
	return pause
}

// recordOverdue notes that the disk has refused a due snapshot. Call it before recordFailure. After
// the first refusal a due snapshot does not pause, since the cause may have passed. After later ones
// it pauses until the log has retryBytes, so that the log stays bounded after a repair.
func (r *snapshotRetry) recordOverdue(err error, retryBytes int64) {
	if !r.isOverdue() {
		r.failingSince = time.Now()
		r.backoff.Reset()
		return
	}
	r.retryBytes = retryBytes
	if time.Since(r.failingSince) >= snapshotRiskDelay {
		r.risk.Store(&risk.Risk{
			Cause: "snapshots keep failing, so the log grows until the disk is full: " + err.Error(),
			Fix: "correct that error soon. If the disk lacks space or inodes, enlarge it, or delete unrelated files. " +
				"Never delete files in the data directory. The node tries again within a minute, without a restart",
		})
	}
}

// reset forgets all failures, and ends the risk.
func (r *snapshotRetry) reset() {
	r.backoff.Reset()
	r.notBefore, r.failingSince, r.retryBytes = time.Time{}, time.Time{}, 0
	r.risk.Store(nil)
}

// isOverdue reports whether the disk has refused a due snapshot since the last reset.
func (r *snapshotRetry) isOverdue() bool { return !r.failingSince.IsZero() }

// isPaused reports whether a snapshot that would free space must wait.
func (r *snapshotRetry) isPaused() bool { return time.Now().Before(r.notBefore) }

// delaysDue reports whether a due snapshot must wait, given the size of the log.
func (r *snapshotRetry) delaysDue(logBytes int64) bool {
	return r.isPaused() && logBytes < r.retryBytes
}

// LogRisk returns the risk of Options.MaxLogBytes, or nil if there is none.
func (n *Node) LogRisk() *risk.Risk { return n.compactor.retry.risk.Load() }

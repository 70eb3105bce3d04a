package join

import (
	"sync/atomic"
	"time"
)

// A program that gets an error from RunLeader may exit without Close. So a replica without a disk first looks
// for an heir (engine.AwaitHeir), as in heir.go. Here is why replicas that fail one after another, or together,
// keep a copy of the keys:
//
//  1. A replica says that it is closing while it polls, so of two that fail together, at most one relies on the other.
//  2. Once it has let an error pass, it keeps saying so until its program has exited or campaigns again, whatever
//     becomes of the polls for its other elections.
//  3. Between its polls, a replica that holds its error back is an heir, or all could wait for each other.
//  4. A replica that runs the cell alone holds no error back, because a program that tries again would be without a
//     leader meanwhile. But if another replica has failed, that one is probably restarting, and can take the keys.
//
// The tests are in internal/test/celltest/lasterror_test.go.

const (
	exitTime = 30 * time.Second // a program that exits after a failure has done so by then

	// RestartMax is how long a replica stays away after a failure. Kubernetes waits for 5 minutes at most.
	RestartMax = 6 * time.Minute

	failedQuestion = "failed" // the poll of MayFail
)

// failures is what a replica knows of the errors of RunLeader.
type failures struct {
	polls  atomic.Int32              // the calls of MayFail that are running
	ownAt  atomic.Pointer[time.Time] // when MayFail last let an error pass; nil if the program has gone on since
	peerAt atomic.Pointer[time.Time] // when another replica last polled in MayFail
}

// mayExit reads polls first, because MayFail sets ownAt before its poll stops counting.
func (f *failures) mayExit() bool { return f.polls.Load() > 0 || isWithin(&f.ownAt, exitTime) }

// MayFail reports whether the program may learn of a failure.
func (r *Joiner) MayFail() bool {
	f := &r.failures
	f.polls.Add(1)
	defer f.polls.Add(-1)
	heir := r.findHeir(failedQuestion)
	isAlone := heir == NoHeir && r.HasLeader() && !isWithin(&f.peerAt, RestartMax)
	if heir != HeirHasKeys && !isAlone {
		return false
	}
	f.ownAt.Store(new(time.Now()))
	return true
}

// NoteRunning makes this replica an heir again after MayFail.
func (r *Joiner) NoteRunning() { r.failures.ownAt.Store(nil) }

func isWithin(moment *atomic.Pointer[time.Time], d time.Duration) bool {
	t := moment.Load()
	return t != nil && time.Since(*t) < d
}

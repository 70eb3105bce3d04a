package monitor

import (
	"cmp"
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
)

// pauseLogger logs that a cell without Join waits for its mirror's store. It belongs to the goroutine of Run.
type pauseLogger struct {
	*Monitor
	since time.Time // zero while the cell works
	lines notice.Condition
}

// checkPause reports whether the cell has paused.
func (l *pauseLogger) checkPause() bool {
	now := time.Now()
	if cause, cure := l.config.Pause(); cause != "" {
		l.since = cmp.Or(l.since, now)
		if lasted := now.Sub(l.since); l.lines.Lasts(now, lasted) {
			l.log.Warn("cell paused", "since", roundForLog(lasted), "cause", cause, "cure", cure)
		}
		return true
	}
	// A node that has lost its Raft leader knows of no pause either.
	if age, err := l.node.Age(); !l.since.IsZero() && err == nil && age < now.Sub(l.since) {
		if l.lines.Ends() {
			l.log.Info("cell resumed", "after", roundForLog(now.Sub(l.since)))
		}
		l.since = time.Time{}
	}
	return false
}

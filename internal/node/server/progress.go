package server

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// A member that has restarted remembers only the events after its newest snapshot, and refuses a watch
// that resumes before it. A quiet watch reports its revision only once in wire.WatchTime, so it could
// be refused although it has missed nothing. It therefore also reports when its member closes, and
// after a snapshot, in case the member crashes.
//
// The report after a snapshot comes within about 5 s. A restarted member still ends a watch with
// ErrLagged if its snapshot is newer than the last report. That can happen after a crash or a broken
// connection, if the member took a snapshot during Close, or if the client was not waiting for an
// event when Close began.

const (
	// closeReportTimeout limits how long a client that does not respond delays its member's Close.
	closeReportTimeout = 250 * time.Millisecond
	// snapshotReportDelay lets a report also cover the snapshots that other members take at about the
	// same revision. The reports are then spread over the same time, because there may be thousands.
	snapshotReportDelay = time.Second
	// snapshotReportPause is the least time between such a report and the one before, because a
	// saturated member takes several snapshots a second.
	snapshotReportPause = 4 * time.Second
)

// watchWait is one call of a client for the next events of a watch.
type watchWait struct {
	began     time.Time
	revision  uint64        // the client would resume after this revision
	respond   func()        // makes the call respond without waiting for an event
	scheduled sync.Once     // starts the timer that calls respond after a snapshot
	received  chan struct{} // closed when the client calls again, or the watch ends
}

// ReportWatchProgress sends the current revision to the watches that do not have it. Call it when the
// node begins to close, and call await before the connections close. await returns when the clients
// have received the reports, or at most closeReportTimeout after they were requested.
func (g *Clients) ReportWatchProgress() (await func()) {
	root := g.Member.Root()
	if root == nil { // the node has not found its cell
		return func() {}
	}
	waits := g.findWaitsBefore(root.Revision())
	for _, w := range waits {
		w.respond()
	}
	ctx, cancel := context.WithTimeout(g.Member.Life(), closeReportTimeout)
	return func() {
		defer cancel()
		for _, w := range waits {
			select {
			case <-w.received:
			case <-ctx.Done():
				return
			}
		}
	}
}

// SnapshotTaken is called by the fsm when the state at revision goes to the disk. It schedules a report
// for each watch that would resume before that state. It never blocks.
func (g *Clients) SnapshotTaken(revision uint64) {
	g.Member.TryGo(func() {
		select {
		case <-time.After(snapshotReportDelay):
		case <-g.Member.Halted():
			return
		}
		for _, w := range g.findWaitsBefore(revision) {
			pause := max(snapshotReportPause-time.Since(w.began), 0)
			w.scheduled.Do(func() { time.AfterFunc(pause+rand.N(snapshotReportDelay), w.respond) })
		}
	})
}

// findWaitsBefore returns the waiting calls of the watches whose clients have not reached revision.
func (g *Clients) findWaitsBefore(revision uint64) (waits []*watchWait) {
	g.mu.RLock()
	conns := slices.Collect(maps.Keys(g.mu.conns))
	g.mu.RUnlock()
	for _, c := range conns {
		for _, s := range c.cursors.listBusySources(watchCursors) {
			if w := s.(*watchSource).wait.Load(); w != nil && w.revision < revision {
				waits = append(waits, w)
			}
		}
	}
	return waits
}

package monitor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
)

const (
	maxExpiryLines = 5 // this many of the sessions that expire in one batch get a log line each
	maxLoggedPaths = 3 // the log line of an expired session names this many of its locks
)

// Applied counts and records expired sessions and elections. On the Raft leader it also logs the
// expired sessions; see member.Listener. It visits each event once, and does more work only for the
// few events that get a log line or a place in the history.
func (m *Monitor) Applied(b member.Batch) {
	expired, crashed, listsChanged := 0, 0, false
	for i := range b.Events {
		listsChanged = listsChanged || b.Events[i].ChangesLists()
		if e := &b.Events[i]; b.Current && e.Elects() && b.After.PublicEvent(e) {
			m.elected.add(e.Path, time.Now())
		}
		switch e := &b.Events[i]; {
		case e.Expired:
			expired++
			kind := Expired
			if e.Crashed {
				kind = Crashed
				crashed++
			}
			if b.Current && m.LockHistory.admitEvent(kind) {
				locks := releasedPaths(b.Events[:i], e.Session)
				ended := Event{Kind: kind, Who: sessionName(e.Session, &b), Locks: int32(len(locks))}
				m.recordLockEvent(&b, firstRelease(b.Events[:i], e.Session), ended)
			}
			if b.Leads && expired <= maxExpiryLines {
				m.logExpired(&b, i)
			}
		case b.Current && e.Elects() && m.LockHistory.admitEvent(Elected):
			won := Event{Kind: Elected, Who: sessionName(e.Session, &b)}
			for j := range b.Events[:i] {
				if r := &b.Events[j]; r.Kind == state.LockReleased && r.Path == e.Path {
					won.Before = sessionName(r.Session, &b)
				}
			}
			m.recordLockEvent(&b, e, won)
		}
	}
	if listsChanged {
		m.LockHistory.HideUnreadable(b.After)
	}
	if b.Current {
		m.Expired.Add(expired - crashed)
		m.Crashed.Add(crashed)
	}
	if b.Leads && expired > maxExpiryLines {
		message := "sessions expired"
		if crashed == expired {
			message = "sessions ended with their process"
		}
		m.log.Warn(message, "more", expired-maxExpiryLines)
	}
}

// logExpired logs the session that ended with event i, the locks that it held, and the next holder
// of the first lock that passed to a named session.
func (m *Monitor) logExpired(b *member.Batch, i int) {
	v, ok := b.Before.Session(b.Events[i].Session)
	if !ok { // The session was opened in this batch.
		return
	}
	name := cmp.Or(v.Name, fmt.Sprintf("%s, session %d", v.Principal, v.ID))
	message, attrs := "session expired", []any{"name", name, "silent", roundForLog(leadership.ExpiryTimeout(v.Lease))}
	if b.Events[i].Crashed {
		message, attrs = "session ended with its process", []any{"name", name}
	}
	paths := releasedPaths(b.Events[:i], v.ID)
	if len(paths) > 0 {
		attrs = append(attrs, "locks", notice.List(paths, maxLoggedPaths)) // List also sorts paths.
	}
	for j := i; j < len(b.Events); j++ {
		// A grant with an older generation only joins other holders of a shared lock.
		if e := &b.Events[j]; e.Kind == state.LockAcquired && e.Generation == e.Revision {
			if _, held := slices.BinarySearch(paths, e.Path); held {
				if next, _ := b.After.Session(e.Session); next.Name != "" {
					attrs = append(attrs, "next", next.Name)
					break
				}
			}
		}
	}
	// Use the rate-limited logger: a client that is cut off repeatedly loses a session each time.
	m.config.Logger.Warn(message, attrs...)
}

// releasedPaths returns the paths of the locks that a session released in events.
func releasedPaths(events []state.Event, session uint64) (paths []string) {
	for i := range events {
		if e := &events[i]; e.Kind == state.LockReleased && e.Session == session {
			paths = append(paths, e.Path)
		}
	}
	return paths
}

// firstRelease returns the first release of a lock by a session, or nil.
func firstRelease(events []state.Event, session uint64) *state.Event {
	for i := range events {
		if e := &events[i]; e.Kind == state.LockReleased && e.Session == session {
			return e
		}
	}
	return nil
}

// sessionName returns the name of a session that existed before or after the batch, or its
// principal if it has no name.
func sessionName(session uint64, b *member.Batch) string {
	v, ok := b.Before.Session(session)
	if !ok {
		v, _ = b.After.Session(session)
	}
	return cmp.Or(v.Name, v.Principal)
}

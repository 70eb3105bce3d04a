package monitor

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/state"
)

const (
	expiredLines = 5 // so many of the sessions that expire in one batch get a line each
	expiredPaths = 3 // so many of a session's locks are named in its line
)

// Applied counts and remembers expired sessions and elections, and on the cell leader it logs the expired sessions; see
// member.Listener. It looks at each event once. It reads more only for the few events that get a line or a place in the history.
func (m *Monitor) Applied(b member.Batch) {
	expired, crashed, listsChanged := 0, 0, false
	for i := range b.Events {
		listsChanged = listsChanged || b.Events[i].ChangesLists()
		switch e := &b.Events[i]; {
		case e.Expired:
			expired++
			kind := Expired
			if e.Crashed {
				kind = Crashed
				crashed++
			}
			if b.Current && m.LockHistory.room(kind) {
				locks := released(b.Events[:i], e.Session)
				ended := Event{Kind: kind, Who: nameOf(e.Session, &b), Locks: int32(len(locks))}
				m.noteLockEvent(&b, firstRelease(b.Events[:i], e.Session), ended)
			}
			if b.Leads && expired <= expiredLines {
				m.logExpired(&b, i)
			}
		case b.Current && e.Elects() && m.LockHistory.room(Elected):
			won := Event{Kind: Elected, Who: nameOf(e.Session, &b)}
			for j := range b.Events[:i] {
				if r := &b.Events[j]; r.Kind == state.LockReleased && r.Path == e.Path {
					won.Before = nameOf(r.Session, &b)
				}
			}
			m.noteLockEvent(&b, e, won)
		}
	}
	if listsChanged {
		m.LockHistory.HideUnreadable(b.After)
	}
	if b.Current {
		m.Expired.Add(expired - crashed)
		m.Crashed.Add(crashed)
	}
	if b.Leads && expired > expiredLines {
		message := "sessions expired"
		if crashed == expired {
			message = "sessions ended with their process"
		}
		m.log.Warn(message, "more", expired-expiredLines)
	}
}

// logExpired logs the session that ended with event i, the locks that it held, and the next holder of the first one that was handed on.
func (m *Monitor) logExpired(b *member.Batch, i int) {
	v, ok := b.Before.Session(b.Events[i].Session)
	if !ok { // opened in this batch
		return
	}
	name := cmp.Or(v.Name, fmt.Sprintf("%s, session %d", v.Principal, v.ID))
	message, attrs := "session expired", []any{"name", name, "silent", round(leadership.Silence(v.Lease))}
	if b.Events[i].Crashed {
		message, attrs = "session ended with its process", []any{"name", name}
	}
	paths := released(b.Events[:i], v.ID)
	if len(paths) > 0 {
		attrs = append(attrs, "locks", notice.List(paths, expiredPaths)) // it sorts paths
	}
	for j := i; j < len(b.Events); j++ {
		if e := &b.Events[j]; e.Kind == state.LockAcquired && e.Generation == e.Revision { // else it joins other holders
			if _, held := slices.BinarySearch(paths, e.Path); held {
				if next, _ := b.After.Session(e.Session); next.Name != "" {
					attrs = append(attrs, "next", next.Name)
					break
				}
			}
		}
	}
	m.c.Logger.Warn(message, attrs...) // limited: a client that is cut off again and again loses a session each time
}

// released returns the paths of the locks that a session released.
func released(events []state.Event, session uint64) (paths []string) {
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

// nameOf returns the name of a session that lived before or after the batch, or its principal if it has no name.
func nameOf(session uint64, b *member.Batch) string {
	v, ok := b.Before.Session(session)
	if !ok {
		v, _ = b.After.Session(session)
	}
	return cmp.Or(v.Name, v.Principal)
}

package cache

import "time"

// Who may cache until when, and what a new leader waits for.

// ServeMembers lets members of the cell cache, who are waited for so long from the receipt of a call on.
func (r *Registry) ServeMembers(length time.Duration) { r.memberLease = length }

// terms gives how long a client is waited for, and how long its invalidations may take before it gets no longer lease.
func (r *Registry) terms(session uint64) (length, patient time.Duration) {
	if session&Member != 0 {
		return r.memberLease, r.memberLease / memberPatience
	}
	return LeaderLease, patience
}

// AwaitFlush begins the wait for the caching sessions that the term found: until each says that it has nothing of a
// former term, or until until, when all that a former leader granted is over.
func (r *Registry) AwaitFlush(sessions []uint64, until time.Duration) {
	for _, s := range sessions {
		r.flush[s] = true
	}
	r.flushUntil = until
}

// Awaited reports whether the session is one of those. It has to be told of this term at once.
func (r *Registry) Awaited(session uint64) bool { return r.flush[session] }

// Flushed takes in the term of the lease under which the session caches. If that is this term, the client has dropped everything of
// earlier terms, and will take no answer of theirs. An empty cache without a term is not enough: an earlier term's answer may be on
// its way.
func (r *Registry) Flushed(session, term uint64) {
	if term == r.term {
		delete(r.flush, session)
	}
}

// Open reports whether commands may be proposed.
func (r *Registry) Open(now time.Duration) bool {
	if len(r.flush) > 0 && now >= r.flushUntil {
		clear(r.flush)
	}
	return len(r.flush) == 0
}

// client gives the session's record, unless there is none or its lease is over.
func (r *Registry) client(session uint64, now time.Duration) *client {
	c := r.clients[session]
	if c == nil || r.lapsed(c, now) {
		return nil
	}
	return c
}

// lapsed reports whether the client's lease is over, and then forgets the client: its cache is empty.
func (r *Registry) lapsed(c *client, now time.Duration) bool {
	if now < c.deadline {
		return false
	}
	if r.clients[c.session] == c {
		r.forget(c)
	}
	return true
}

// Ended forgets the client whose session has ended: it has dropped everything before it ended that, or its lease was over
// before the cell did.
func (r *Registry) Ended(session uint64) {
	if c := r.clients[session]; c != nil {
		r.forget(c)
	}
}

func (r *Registry) forget(c *client) {
	delete(r.clients, c.session)
	r.ends.Remove(c.session)
	c.deadline = 0
	for _, inv := range c.queue {
		r.dropped(inv)
	}
	for _, reg := range c.registered {
		r.remove(reg)
	}
}

// Tick forgets the clients whose leases are over, and lets go on what waits for them.
func (r *Registry) Tick(now time.Duration) {
	for _, session := range r.ends.Due(now, len(r.clients)) {
		r.lapsed(r.clients[session], now)
	}
}

// Next is when Tick or Open will have something to do. It reports false if nothing ends by itself.
func (r *Registry) Next() (at time.Duration, ok bool) {
	at, ok = r.ends.First()
	if len(r.flush) > 0 && (!ok || r.flushUntil < at) {
		return r.flushUntil, true
	}
	return at, ok
}

// EmptyMembers has the members of the cell drop everything. It reports whether none of them has anything left.
func (r *Registry) EmptyMembers(now time.Duration) bool {
	empty := true
	for session, c := range r.clients {
		if session&Member != 0 && !r.lapsed(c, now) && len(c.registered) > 0 {
			r.empty(c, now)
			empty = false
		}
	}
	return empty
}

// Renew extends the session's lease, or begins one, from the receipt of its call. The caller tells the client only if
// this leader led after the receipt; counting longer than the client does is safe. A client that left an invalidation
// unacknowledged for too long gets nothing, so that nobody waits for it longer than a lease and patience.
func (r *Registry) Renew(session uint64, received, now time.Duration) (l Lease, ok bool) {
	c := r.client(session, now)
	length, patient := r.terms(session)
	switch {
	case length == 0:
		return Lease{r.term, 0}, false
	case c == nil:
		r.lastLease++
		c = &client{session: session, lease: r.lastLease, registered: make(map[string]*registration)}
		r.clients[session] = c
	case len(c.queue) > 0 && now-c.queue[0].at > patient:
		return Lease{r.term, c.lease}, false
	}
	c.deadline = max(c.deadline, received+length)
	r.ends.Set(session, c.deadline)
	return Lease{r.term, c.lease}, true
}

// Lease gives the session's lease, the number 0 of the term if it has none.
func (r *Registry) Lease(session uint64, now time.Duration) Lease {
	if c := r.client(session, now); c != nil {
		return Lease{r.term, c.lease}
	}
	return Lease{r.term, 0}
}

// Current reports whether the lease, once renewed, still stands. The answer to the client is built at that moment.
func (r *Registry) Current(session uint64, lease Lease, now time.Duration) bool {
	c := r.client(session, now)
	return c != nil && lease == Lease{r.term, c.lease}
}

package head

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Roll names all who can grant in a cell without Join, and bounds what outlives them. A Raft leader with
// ReleaseOnCrash puts it into the mirror's head; see steps 11 to 15 of the argument.
type Roll struct {
	Stamp  uint64        // the term, and in the lower half how often the roll has grown in it
	Voters []string      // their server IDs
	Owed   time.Duration `json:",omitempty"` // the longest lease of anybody else, plus Delay
	Delay  time.Duration `json:",omitempty"` // the longest lock-delay
}

// firstStamp is the stamp of a replica that has led no term. It is below that of every Roll.
const firstStamp = 1

// rollKeeper is a term's Roll. It covers the state, and all that the term has admitted.
type rollKeeper struct {
	changed chan struct{} // cap 1: the voters may have changed, a session has ended, or a count has met a promise in flight
	mu      struct {
		sync.Mutex
		stamp, announced uint64
		voters           []string // never changed in place
		owed             promise
	}
}

func (t *Term) keepsRoll() bool { return t != nil && t.lease.hasStamps() }

// setRollLocked replaces the roll. It reports whether the term may promise what the new one allows.
func (t *Term) setRollLocked(voters []string, owed promise) bool {
	r, l := &t.roll.mu, t.lease
	isNew := func(id string) bool { return !slices.Contains(r.voters, id) }
	if r.stamp == 0 || owed.lease > r.owed.lease || owed.delay > r.owed.delay || slices.ContainsFunc(voters, isNew) {
		r.stamp = max(r.stamp+1, t.number<<32)
	}
	if r.stamp != r.announced || owed != r.owed || !slices.Equal(voters, r.voters) {
		r.voters, r.owed = voters, owed
		l.roll.Store(&Roll{r.stamp, voters, owed.lease + owed.delay, owed.delay})
		l.rolledAt.Store(new(time.Now()))
		life.Wake(l.due)
	}
	if r.stamp != r.announced && l.announce(r.stamp) {
		r.announced = r.stamp
	}
	return r.stamp == r.announced
}

// rollAge returns the time since this replica's roll last changed, or retryInterval if it has none. l may be nil.
func (l *Lease) rollAge() time.Duration {
	if l == nil || l.rolledAt.Load() == nil {
		return retryInterval
	}
	return time.Since(*l.rolledAt.Load())
}

// admitToRoll reports whether a command may make this promise. It does not wait for the store.
func (t *Term) admitToRoll(p pledge) bool {
	if !t.keepsRoll() {
		return true
	}
	r := &t.roll.mu
	r.Lock()
	defer r.Unlock()
	return t.setRollLocked(r.voters, p.addTo(r.owed, r.voters))
}

// Enroll reports whether a member may get a vote. From this call until the vote is committed,
// Leader.Voters must report no committed configuration.
func (t *Term) Enroll(id raft.ServerID) bool {
	if !t.keepsRoll() || witness.Is(id) {
		return true
	}
	return t.awaitRoll(func() bool {
		r := &t.roll.mu
		r.Lock()
		defer r.Unlock()
		voters := append(slices.Clone(r.voters), string(id))
		slices.Sort(voters)
		return t.setRollLocked(slices.Compact(voters), r.owed)
	})
}

// countRoll takes the roll from the state and the commands in flight. It reports false while a change of members is in flight.
func (t *Term) countRoll() bool {
	r := &t.roll.mu
	r.Lock()
	defer r.Unlock()
	voters, isCommitted := t.leader.Voters()
	if !isCommitted {
		return false
	}
	slices.Sort(voters)
	open := t.open.list()
	root := t.leader.Root()
	_, delay := root.LongestPromises()
	owed := promise{delay: millis(delay)}
	for s := range root.Sessions() {
		session := pledge{promise{lease: millis(s.Lease)}, command.ReplicaOf(s.Node, root.SessionNonce(s.ID))}
		owed = session.addTo(owed, voters)
	}
	inState := owed
	for _, p := range open {
		owed = p.addTo(owed, voters)
	}
	if owed != inState { // Such a promise may fail, or have ended already, and no event would follow.
		life.Wake(t.roll.changed)
	}
	return t.leader.Stands() && t.setRollLocked(voters, owed)
}

// awaitRoll calls try until it succeeds, or the term ends.
func (t *Term) awaitRoll(try func() bool) bool {
	for pause := (pace.Backoff{Min: time.Millisecond, Max: 50 * time.Millisecond}); t.keepsRoll() && !try(); {
		if !life.Sleep(t.ctx, pause.Next()) || !t.leader.Stands() {
			return false
		}
	}
	return true
}

// runRoll shrinks the roll after a change of members or the end of a session, and while lock-delays may have ended.
// Each new roll costs a write of the head, so the pauses grow while remote clients or promises in flight keep waking it.
func (t *Term) runRoll() {
	for pause := (pace.Backoff{Min: pace.Retry, Max: 2 * time.Second}); t.keepsRoll(); {
		select {
		case <-t.roll.changed:
		case <-time.After(recountTime):
			if pause.Reset(); !t.owes() {
				continue
			}
		case <-t.ctx.Done():
			return
		}
		hasOwed := t.owes()
		if t.awaitRoll(t.countRoll); hasOwed {
			life.Sleep(t.ctx, pause.Next())
		}
	}
}

func (t *Term) owes() bool {
	r := t.lease.roll.Load()
	return r != nil && r.Owed > 0
}

// NoteMembers lets the roll shrink after a change of members.
func (t *Term) NoteMembers() {
	if t != nil {
		life.Wake(t.roll.changed)
	}
}

// NoteEvents lets the roll shrink without a timer, so that a command such as "chubby set" delays no takeover after it.
func (t *Term) NoteEvents(events []state.Event) {
	if t.keepsRoll() && t.owes() && slices.ContainsFunc(events, func(e state.Event) bool { return e.Kind == state.SessionEnded }) {
		life.Wake(t.roll.changed)
	}
}

package leadership

import (
	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// Entry is a log entry that is being put together. It decides for each command whether the command may be in it. Until Decided, nobody
// may cache what the admitted commands change. It belongs to one goroutine.
//
//	Term.Enter       once for each entry
//	  Entry.Admit      for each command: it goes, waits or is refused
//	Term.Await       of those that wait: the term resumes them
//	Entry.Decided    the outcome is applied here, or there will be none
type Entry struct {
	term      *Term
	limits    reachedLimits
	untracked bool              // nobody looks at what the commands change, because nobody caches
	writeSets []*cache.WriteSet // else: of those that are in the entry
}

// Admission shows that a term has looked at a command. It is good for one term; the zero Admission is none.
type Admission struct {
	term     *Term
	writeSet *cache.WriteSet
}

// reachedLimits says which limits the cell has reached at this moment. They are the leader's to judge, before the log: the state
// machine reads no Options. Commands in flight may overshoot them.
type reachedLimits struct {
	reached  bool // one of the others is
	room     wire.Room
	full     bool // nothing is added
	sessions bool
	waiters  bool
	wide     bool // a directory can have as many entries as it may
	locks    bool
}

func limitsOf(most *rule.Limits, root *state.State, room wire.Room) reachedLimits {
	counts := root.Counts()
	l := reachedLimits{
		room:     room,
		full:     counts.Entries >= most.Entries || counts.Bytes+root.Promised() >= most.TotalBytes || room != wire.RoomEnough,
		sessions: counts.Sessions >= most.Sessions,
		waiters:  counts.Waiters >= most.Waiters,
		wide:     counts.Entries >= most.Children, // else no directory can have so many
		locks:    counts.Locks >= most.Entries,    // a lock needs no entry, and as much room as one
	}
	l.reached = l != reachedLimits{room: wire.RoomEnough}
	return l
}

// Open reports whether commands may be proposed: nothing is left of what former leaders let clients cache.
func (t *Term) Open() bool { return t.caches.open.Load() }

// Enter begins an entry.
func (t *Term) Enter() (e Entry) {
	e.term = t
	e.limits = limitsOf(&t.node.Limits, t.node.Root(), t.node.Room())
	e.untracked = t.caches.untracked()
	return e
}

// Admit judges a command. had is its Admission from an earlier attempt, if it has one; from now on it has the one that is given.
// With wait it is not in the entry: Term.Await comes next, or Admission.End. refused is 0, or says why it is not in it either.
func (e *Entry) Admit(raw []byte, urgent bool, had Admission) (now Admission, wait bool, refused wire.Outcome) {
	waited := had.term == e.term // it has begun, and need not wait again
	if e.limits.reached {
		if refused = e.refuse(raw, urgent); refused != 0 {
			e.term.node.Refused()
			if waited {
				had.End()
			}
			return Admission{}, false, refused
		}
	}
	switch {
	case waited:
		now = had
	case e.untracked:
		return Admission{}, false, 0
	default:
		now = Admission{e.term, writeSetOf(raw)}
		switch e.term.caches.begin(now.writeSet) {
		case cache.Refuse:
			return Admission{}, false, wire.Refused
		case cache.Wait:
			return now, true, 0
		}
	}
	e.writeSets = append(e.writeSets, now.writeSet)
	return now, false, 0
}

// Decided makes cacheable again what the entry changes. It is not called in this term for an entry whose outcome is not known.
func (e *Entry) Decided() { e.term.caches.decided(e.untracked, e.writeSets) }

// Await says that the callers of Admit are prepared to have these commands resumed.
func (t *Term) Await(admissions []Admission) { t.caches.await(admissions) }

// End says that the command is in no entry, and will not be by this Admission.
func (t Admission) End() {
	if t.term != nil {
		t.term.caches.decided(false, []*cache.WriteSet{t.writeSet})
	}
}

// writeSetOf tells what a command changes; everything, if it cannot be decoded.
func writeSetOf(raw []byte) *cache.WriteSet {
	var c command.Command
	if err := command.Decode(raw, &c); err != nil {
		c = command.Command{}
	}
	return cache.Of(&c)
}

// refuse judges a command by the limits that are reached. 0 means that it may pass.
func (e *Entry) refuse(raw []byte, urgent bool) wire.Outcome {
	var c command.Command
	if err := command.Decode(raw, &c); err != nil {
		return wire.Refused
	}
	l, root := &e.limits, e.term.node.Root()
	switch {
	case l.room == wire.RoomNone && c.Kind != command.KindBarrier:
		if urgent {
			return wire.Refused // what gives something back is tried again until there is room
		}
		return wire.NoSpace
	case l.full && adds(&c), l.wide && widens(root, &c, e.term.node.Limits.Children), l.locks && c.Kind == command.KindLock:
		return wire.NoSpace
	case l.sessions && c.Kind == command.KindOpenSession, l.waiters && c.Kind == command.KindLock && !c.Try:
		return wire.Overloaded
	}
	return 0
}

// widens reports whether a command would make an entry in a directory that has as many as it may.
func widens(root *state.State, c *command.Command, limit int) bool {
	in := func(path string) bool {
		if _, ok := root.Get(path); ok {
			return false
		}
		for path != "/" { // of the directories that are missing on the way, only the first is new in one that is there
			path = watch.Parent(path)
			if dir, ok := root.Get(path); ok {
				return dir.Stat.Children >= limit
			}
		}
		return false
	}
	for path := range c.Grows() {
		if in(path) {
			return true
		}
	}
	return false
}

// adds reports whether a command can make the state larger.
func adds(c *command.Command) bool {
	for range c.Grows() {
		return true
	}
	return false
}

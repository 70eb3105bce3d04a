package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Survey is who holds what, for somebody who looks at the whole cell.
type Survey struct {
	Locks                   []Standing // those that are waited for, the longest wait first; then elections, then the others, by path
	Waited, Elections, Held int        // how many there are of each
}

// Standing is how one lock stands.
type Standing struct {
	Path     string
	LockView        // Holders has the first of them
	All      int    // holders
	Election bool   // who holds it leads: the lock has a file that was written with the grant or since, or is to be
	First    uint64 // revision of the Lock command that waits longest; 0 = nobody waits
}

// A Survey has so many locks at most. Each election stands there for ever and has somebody who waits, so they have a part of their own.
const (
	surveyMost      = 100
	surveyElections = 30
	surveyHeld      = 20 // unless they were searched for
	surveyHolders   = 3
)

// Survey looks for locks that somebody holds or waits for. Their path, or the name of a holder, has the words of search, in small or
// capital letters. Once there are access control lists, it gives only those that everybody may read.
//
// It looks at each lock: with 100,000 of them it takes some 50 ms.
func (s *State) Survey(search string) Survey {
	search = strings.ToLower(search)
	waited, elections, held := group{most: surveyMost}, group{most: surveyElections}, group{most: surveyHeld}
	if search != "" {
		held.most = surveyMost
	}
	list, may := "", false // of the last lock: neighbours mostly have the same
	s.locks.all(func(path string, l *lock) bool {
		if l.holders == 0 && l.waiters == 0 || search != "" && !strings.Contains(strings.ToLower(path), search) && !s.heldBy(path, search) {
			return true
		}
		if s.guarded {
			if name := s.reader(path); name != list {
				list = name
				may, _ = s.listed(name, everybody)
			}
			if !may {
				return true
			}
		}
		c := candidate{path: path, lock: l}
		publishes := false
		if l.waiters > 0 {
			o, _ := s.waiters.first(path + "\x00")
			c.first, publishes = o.ticket, o.publish
		}
		switch e := s.find(path); {
		case publishes, l.mode == fence.Exclusive && e != nil && !e.dir && e.generation >= l.generation:
			c.election = true
			elections.add(c)
		case l.waiters > 0:
			waited.add(c)
		default:
			held.add(c)
		}
		return true
	})
	waited.sort()
	v := Survey{Waited: waited.all, Elections: elections.all, Held: held.all}
	for _, c := range slices.Concat(waited.list[:min(len(waited.list), surveyMost-len(elections.list))], elections.list, held.list) {
		if len(v.Locks) < surveyMost {
			v.Locks = append(v.Locks, s.standing(c))
		}
	}
	return v
}

// heldBy reports whether the name of a holder has the words of search.
func (s *State) heldBy(path, search string) (found bool) {
	s.holders.prefix(path+"\x00", func(_ string, o *owner) bool {
		v, ok := s.sessions.get(key64(o.session))
		found = ok && strings.Contains(strings.ToLower(v.name), search)
		return !found
	})
	return found
}

func (s *State) standing(c candidate) Standing {
	l := c.lock
	v := Standing{Path: c.path, All: l.holders, Election: c.election, First: c.first}
	v.Mode, v.Generation, v.Waiters, v.Delayed = l.mode, l.generation, l.waiters, l.shut()
	s.holders.prefix(c.path+"\x00", func(_ string, o *owner) bool {
		h := Holder{Session: o.session, Seq: o.seq, Since: o.since, Hold: o.hold}
		if session, ok := s.sessions.get(key64(o.session)); ok {
			h.Name = session.name
		}
		v.Holders = append(v.Holders, h)
		return len(v.Holders) < surveyHolders
	})
	return v
}

// Public reports whether everybody may read what is at path, a canonical one.
func (s *State) Public(path string) bool { return s.Allowed(everybody, path, command.RightRead) }

// PublicEvent reports whether everybody may be told of e; see MayHear.
func (s *State) PublicEvent(e *Event) bool { return s.MayHear(everybody, e) }

// ChangesLists reports whether e may change who can read entries that exist.
func (e *Event) ChangesLists() bool {
	return e.Kind == ACLChanged || strings.HasPrefix(e.Path, aclDir+"/")
}

// candidate is a lock that may come into a Survey.
type candidate struct {
	path     string
	lock     *lock
	first    uint64
	election bool
}

// group has those that wait longest, or else come first.
type group struct {
	list      []candidate
	all, most int
}

func (g *group) add(c candidate) {
	g.all++
	switch {
	case len(g.list) < g.most, c.first > 0 && !c.election:
		g.list = append(g.list, c)
	}
	if len(g.list) > 10*g.most {
		g.sort()
	}
}

func (g *group) sort() {
	slices.SortFunc(g.list, func(a, b candidate) int { return cmp.Compare(a.first, b.first) })
	g.list = g.list[:min(len(g.list), g.most)]
}

package head

import (
	"cmp"
	"encoding/json"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file passes the horizon between members; see steps 8 to 10 of the argument.
//
// Both messages are JSON. The last release sends and reads nothing else, and takes any other response for none. A binary
// layout would thus need both forms until no such member can be left, for one small message a second.

type horizonAnswer struct {
	Left   *time.Duration // until the horizon; nil with Join
	Wanted time.Duration  // how long a promise the next renewal must leave room for
	Paused bool

	Renewals uint64 `json:",omitempty"` // of the head as the member has last renewed it
}

// Answer responds to a question of Share. l is nil with Join. neverLeads says that the node has the option Nonvoter, and no vote.
func (l *Lease) Answer(question []byte, neverLeads bool) ([]byte, error) {
	if l == nil && neverLeads { // It needs Join, but promises nothing.
		return json.Marshal(horizonAnswer{Left: new(time.Duration)})
	}
	if l == nil {
		return json.Marshal(horizonAnswer{})
	}
	_, isPaused := l.Waits()
	left := l.left()
	if asked := new(moment); json.Unmarshal(question, asked) == nil { // Only the Raft leader sends a moment.
		left = l.lend(*asked)
	}
	return json.Marshal(horizonAnswer{&left, l.wanted(), isPaused, l.renewals.Load()})
}

// Company is what a member without Join has learned of the others.
type Company struct {
	SomeHaveJoin, NoneHasJoin bool // neither, while a member has not responded
	LeaderIsPaused            bool
	Renewals                  uint64 // the greatest count of another member's last renewal, in the last round with a response
}

// Members is the cell as one member knows it.
type Members struct {
	Self, Leader raft.ServerID
	All          []raft.Server
	HasOneVoter  bool
}

// Share asks the Raft leader. The leader asks the voters, and once each other member. A single voter
// asks all members, which renew for it. Calls of Share must not overlap, but those of ask do.
func (l *Lease) Share(m Members, ask func(to raft.ServerID, question []byte) ([]byte, error)) {
	self, leader, members, hasJoin := m.Self, m.Leader, m.All, l.hasJoin
	answers := make([]*horizonAnswer, len(members))
	var calls sync.WaitGroup
	for i, s := range members {
		has, known := hasJoin[s.ID]
		if isAsked := s.ID == leader || leader == self && (!known || m.HasOneVoter || s.Suffrage == raft.Voter); !isAsked || has || s.ID == self {
			continue
		}
		calls.Go(func() {
			var a horizonAnswer
			var question []byte
			extend := l.begin() // before the moment, from which the response counts
			if leader == self {
				question, _ = json.Marshal(moment{self, l.clock.Boot()})
			}
			b, err := ask(s.ID, question)
			if err == nil && json.Unmarshal(b, &a) == nil {
				if answers[i] = &a; a.Left != nil {
					extend(*a.Left)
				}
			}
		})
	}
	calls.Wait()
	c, before := Company{NoneHasJoin: true}, maps.Clone(hasJoin)
	clear(hasJoin)
	for i, s := range members {
		has, known := before[s.ID]
		if a := answers[i]; a != nil {
			c.Renewals = max(c.Renewals, a.Renewals)
			if has, known = a.Left == nil, true; s.ID == leader {
				l.wish(a.Wanted)
				c.LeaderIsPaused = a.Paused
			}
		}
		if known {
			hasJoin[s.ID] = has
		}
		c.SomeHaveJoin, c.NoneHasJoin = c.SomeHaveJoin || has, c.NoneHasJoin && (s.ID == self || known && !has)
	}
	c.Renewals = cmp.Or(c.Renewals, l.Company().Renewals)
	l.company.Store(&c)
}

// Company returns the result of the last Share. l may be nil.
func (l *Lease) Company() (c Company) {
	if l == nil {
		return c
	}
	if last := l.company.Load(); last != nil {
		c = *last
	}
	return c
}

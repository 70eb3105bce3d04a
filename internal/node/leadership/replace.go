package leadership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// freshFor is for how long a fresh disk that asked counts as one that waits. It asks about every 5 s.
const freshFor = 15 * time.Second

// Fresh is a node that wants the place of the member with its ID.
type Fresh struct {
	ID, Addr string
	Waits    string        // for what
	In       time.Duration // when it gets the place by itself, if nothing changes; 0 = never
}

// claims are the open requests of this term: fresh disks that want the place of a member, nonvoters that want a vote, and members that a
// person wants replaced. A request is forgotten when nobody repeats it. Each map has at most one for each member.
type claims struct {
	sync.Mutex
	fresh  map[raft.ServerID]freshDisk // by the member's
	votes  map[raft.ServerID]time.Time // nonvoters that asked for their vote, and when
	wanted map[raft.ServerID]time.Time // by the member's: when somebody asked for that
}

// freshDisk is a node with an empty directory that asks for the place of the member with its ID.
type freshDisk struct {
	server raft.ServerID
	addr   string
	at     time.Time
	since  time.Time
	why    error
	in     time.Duration
}

// note keeps what became of a claim to the place of old.
func (c *claims) note(old, server raft.ServerID, addr string, in time.Duration, why error) {
	c.Lock()
	defer c.Unlock()
	if c.fresh == nil {
		c.fresh = make(map[raft.ServerID]freshDisk)
	}
	now := time.Now()
	was := c.fresh[old]
	if was.server != server {
		was.since = now
	}
	c.fresh[old] = freshDisk{server: server, addr: addr, at: now, since: was.since, why: why, in: in}
}

// of gives who wants the place of a member.
func (c *claims) of(old raft.ServerID) (freshDisk, bool) {
	c.Lock()
	defer c.Unlock()
	f, ok := c.fresh[old]
	return f, ok && time.Since(f.at) < freshFor
}

func (c *claims) want(old raft.ServerID) {
	c.Lock()
	defer c.Unlock()
	if c.wanted == nil {
		c.wanted = make(map[raft.ServerID]time.Time)
	}
	c.wanted[old] = time.Now()
}

func (c *claims) isWanted(old raft.ServerID, patience time.Duration) bool {
	c.Lock()
	defer c.Unlock()
	at, ok := c.wanted[old]
	return ok && time.Since(at) < patience
}

// settled forgets the wish to replace a member that is none any more. Its successor counts as one that waits until it is a member:
// whoever looks at the cell in between must not take it for a smaller one that is complete.
func (c *claims) settled(old raft.ServerID) {
	c.Lock()
	defer c.Unlock()
	delete(c.wanted, old)
}

// asksForVote notes that a nonvoter asks for its vote.
func (c *claims) asksForVote(server raft.ServerID) {
	c.Lock()
	defer c.Unlock()
	if c.votes == nil {
		c.votes = make(map[raft.ServerID]time.Time)
	}
	c.votes[server] = time.Now()
}

// awaitingVote gives the nonvoters that have asked for their vote lately, and can get it.
func (c *claims) awaitingVote(conf raft.Configuration) (list []raft.ServerID) {
	c.Lock()
	defer c.Unlock()
	for server, at := range c.votes {
		switch m, ok := FindServer(conf, server); {
		case !ok || m.Suffrage == raft.Voter || time.Since(at) >= freshFor:
			delete(c.votes, server)
		case roomToVote(conf) == nil:
			list = append(list, server)
		}
	}
	return list
}

// list gives those who wait, by ID. Those that are members now are forgotten.
func (c *claims) list(conf raft.Configuration) (list []Fresh) {
	c.Lock()
	defer c.Unlock()
	now := time.Now()
	for old, f := range c.fresh {
		if _, came := FindServer(conf, f.server); came || now.Sub(f.at) >= freshFor {
			delete(c.fresh, old)
			continue
		}
		w := Fresh{ID: transport.NodeID(old), Addr: f.addr}
		if f.why != nil {
			w.Waits = f.why.Error()
		} else if _, stays := FindServer(conf, old); !stays {
			w.Waits = "the cell to take it in"
		}
		if f.in > 0 {
			w.In = max(f.in-now.Sub(f.at), time.Millisecond)
		}
		list = append(list, w)
	}
	slices.SortFunc(list, func(a, b Fresh) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

// Fresh gives the nodes that want the place of a member with their ID, and have asked lately.
func (t *Term) Fresh() []Fresh { return t.changer.claims.list(t.node.configuration()) }

// AwaitingVote gives the members that wait for their vote.
func (t *Term) AwaitingVote() []raft.ServerID {
	return t.changer.claims.awaitingVote(t.node.configuration())
}

// judge is what this leader says to a fresh disk that wants the place of a member.
func (c *changer) judge(conf raft.Configuration, old raft.ServerID, back bool) (in time.Duration, why error) {
	n := c.term.node
	seen := c.seen.Load()
	if seen == nil {
		return 0, Busy{"the first look at the members"}
	}
	wanted := c.claims.isWanted(old, 2*n.CallTimeout)
	if wanted && !(*seen)[old].Answers && (*seen)[old].Lasts < n.Peers.Silence() {
		return 0, Busy{"the first look at " + transport.NodeID(old)} // a new leader has not given it the time to answer
	}
	return Claim{Old: old, Wanted: wanted, Back: back}.Judge(conf.Servers, *seen, n.AutoReplace)
}

// replaceDisk puts a fresh disk in the place of the member with its ID, if that may be: it removes the old one, and when that is
// committed the new one is nobody's rival and is taken in like any other, without a vote at first. Never are both members, and no
// vote passes from one disk to another.
func (c *changer) replaceDisk(ctx context.Context, old raft.Server, server raft.ServerID, addr string) (level uint32, err error) {
	n := c.term.node
	id := transport.NodeID(old.ID)
	a, level, err := c.visit(ctx, id, addr)
	there, fresh := a.Server, a.Joins
	switch {
	case err != nil:
		return 0, err
	case there == old.ID:
		return 0, fmt.Errorf("%w: the old disk of %s answers at %s", fault.ErrConflict, id, addr)
	case there != server || !fresh:
		return 0, fmt.Errorf("%w: node %s at %s is not fresh; give it an empty directory", fault.ErrWrongCell, id, addr)
	}
	if n.Diskless && a.Diskless {
		c.claims.want(old.ID) // the process has been started again, and the one before it had no disk that could come back
	}
	conf := n.configuration()
	in, why := c.judge(conf, old.ID, false)
	if why == nil && string(old.Address) != addr {
		if there, _, _, err := c.inspect(ctx, id, string(old.Address)); err == nil && there == old.ID {
			in, why = c.judge(n.configuration(), old.ID, true)
		}
	}
	// Of several who ask at once, one has the old disk removed, which ends the wish of a person as well. So this look comes after the
	// judgement.
	conf = n.configuration()
	if _, stays := FindServer(conf, old.ID); !stays {
		return level, nil
	}
	if err := c.canReplace(conf, old.ID, server, addr, level); err != nil {
		in, why = 0, err // however long the old one is silent
	}
	c.claims.note(old.ID, server, addr, in, why)
	if why != nil {
		return 0, why
	}
	err = c.change(ctx, "replacing the lost disk of "+id, func(conf raft.Configuration) (offer, error) {
		if _, ok := FindServer(conf, old.ID); !ok {
			return nil, nil
		}
		if _, why := c.judge(conf, old.ID, false); why != nil {
			return nil, why
		}
		if err := c.canReplace(conf, old.ID, server, addr, level); err != nil {
			return nil, err // and so the old one stays
		}
		return removalOf(old.ID), nil
	})
	if err == nil {
		c.claims.settled(old.ID)
	}
	return level, err
}

// freeAddress removes the member without a disk that had addr, at which the fresh node server has
// just answered. The process of that member has ended, or it would still listen there.
func (c *changer) freeAddress(ctx context.Context, server raft.ServerID, addr raft.ServerAddress, level uint32) error {
	n := c.term.node
	old, ok := findAddr(n.configuration(), addr)
	if !ok || !n.Diskless || old.ID == server || c.roster.get(old.ID).hasDisk {
		return nil // canJoin refuses the node if the address is taken
	}
	c.claims.want(old.ID)
	defer c.claims.settled(old.ID)
	what := "removing " + transport.NodeID(old.ID) + ", whose address has passed to " + transport.NodeID(server)
	return c.change(ctx, what, func(conf raft.Configuration) (offer, error) {
		if now, _ := findAddr(conf, addr); now.ID != old.ID {
			return nil, nil
		}
		if _, why := c.judge(conf, old.ID, false); why != nil {
			return nil, fmt.Errorf("%s is the address of member %s: %w", addr, transport.NodeID(old.ID), why)
		}
		return removalOf(old.ID), c.canReplace(conf, old.ID, server, string(addr), level)
	})
}

// canReplace judges whether a fresh disk could be taken in if the member old were none any more.
func (c *changer) canReplace(conf raft.Configuration, old, server raft.ServerID, addr string, level uint32) error {
	left := conf.Clone()
	left.Servers = slices.DeleteFunc(left.Servers, func(s raft.Server) bool { return s.ID == old })
	return c.canJoin(left, server, raft.ServerAddress(addr), level)
}

// replace brings a fresh disk into the place of q.Server, for somebody who asks again until it is there. It removes nobody before
// a fresh disk asks, and never the one that has taken the place.
func (c *changer) replace(ctx context.Context, q *wire.MemberCall) (state uint8, step string, err error) {
	n := c.term.node
	old := raft.ServerID(q.Server)
	if transport.NodeID(old) != q.ID {
		return 0, "", fmt.Errorf("%w: %s is no disk of %s", wire.ErrMessage, old, q.ID)
	}
	came := time.Now()
	for {
		conf := n.configuration()
		m, known := findNode(conf, q.ID)
		switch {
		case known && m.ID != old && (!q.Vote || m.Suffrage == raft.Voter):
			return stateOf(m), "", nil
		case known && m.ID != old:
			state, err := c.promote(ctx, m)
			if err != nil || state == wire.MemberVoter {
				return state, "", err
			}
			return wire.MemberUnsettled, q.ID + " is taken in and learns", nil
		case known:
			c.claims.want(old)
			_, why := c.judge(conf, old, false)
			step = "no fresh " + q.ID + " asks yet; if the disk is lost start it with an empty directory, else as it was: then it need not be replaced"
			busy := Busy{}
			_, silent := c.contact(old)
			switch {
			case why == nil:
			case errors.As(why, &busy), errors.Is(why, fault.ErrConflict) && old != n.Server && silent >= time.Since(came):
				step = "waiting whether the old " + q.ID + " answers" // it may have been killed a moment ago
			default:
				return 0, "", why
			}
			if f, ok := c.claims.of(old); ok && why == nil {
				if _, err := c.add(ctx, &wire.MemberCall{ID: q.ID, Server: string(f.server), Addr: f.addr}); err != nil {
					return 0, "", err
				}
				return wire.MemberUnsettled, "the old " + q.ID + " is removed, and the fresh one taken in", nil
			}
		default:
			step = "the old " + q.ID + " is removed; the fresh one is taken in when it asks again"
		}
		// The caller was told q.Name last. Who answers has done so by the second heartbeat.
		if passed := time.Since(came); step != q.Name && passed > 2*n.HeartbeatTimeout || passed > n.CallTimeout/2 {
			return wire.MemberUnsettled, step, nil
		}
		if err := n.Pause(ctx, pace.Retry); err != nil {
			return 0, "", err
		}
	}
}

// without gives what was seen, but for members whose place a fresh disk of their own ID will get: that has precedence over others.
// One that waits for something else than time may wait for ever, and keeps nobody from the place.
func (c *claims) without(seen map[raft.ServerID]Liveness) map[raft.ServerID]Liveness {
	c.Lock()
	defer c.Unlock()
	if len(c.fresh) == 0 {
		return seen
	}
	seen = maps.Clone(seen)
	for old, f := range c.fresh {
		if time.Since(f.at) < freshFor && (f.why == nil || f.in > 0) {
			seen[old] = Liveness{Answers: seen[old].Answers}
		}
	}
	return seen
}

package join

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// seeker is how the node stands before raft runs.
func (r *Registrar) seeker() Seeker {
	list, bound := r.disk.SavedList()
	return Seeker{Cell: r.c.Cell, ID: r.c.ID, Server: r.server(), Peers: r.c.Peers, Join: r.around(), JoinOnly: r.c.JoinOnly, Expect: r.c.Expect, List: list, Bound: bound}
}

// around gives the addresses of Join. With Expect they are all that its names stand for, as far as the node knows.
func (r *Registrar) around() []string {
	if r.c.Expect == 0 {
		return r.c.Join
	}
	return r.resolver.known()
}

// roundsMost is how many rounds a node with Expect begins within a second at most. To found a cell takes ten. But nodes that are told of
// different others may write lists against each other, as fast as the network is.
const roundsMost = 20

// seek asks all addresses in rounds and does what follows from each, until the node is in a cell. What it has written down makes it
// ask again at once, and the others are told that something has changed; else it pauses.
func (r *Registrar) seek() {
	defer close(r.decided)
	life := r.c.Life.Life()
	pause := pace.Pause{Min: r.c.StartInterval / 4, Max: IntervalMax}
	var waits notice.State
	began := time.Now()
	var rounds [roundsMost]time.Time // when the last ones began
	for i := 0; ; i = (i + 1) % len(rounds) {
		if r.c.Expect > 0 {
			if r.c.Life.Pause(life, time.Second-time.Since(rounds[i])) != nil {
				return
			}
			rounds[i] = time.Now()
			r.resolver.look(r.answerTime())
		}
		s := r.seeker()
		round := r.hear(s)
		step := s.Judge(round, r.c.Epoch())
		if life.Err() != nil {
			return
		}
		enter, err := r.take(step)
		switch {
		case enter != nil:
			r.setObstacle(nil)
			// Once that begins there is no other cell for this node, so its error ends the node.
			if err := enter(); err != nil {
				r.c.Life.Fail(err)
			}
			return
		case err == nil:
			pause.Reset()
			continue
		case life.Err() != nil:
			return
		}
		if silent := r.silentAddresses(s.Join, round); silent != nil && s.gathers() {
			err = fmt.Errorf("%w; %w", silent, err)
		}
		if at := r.c.misplaced(); at != "" {
			err = fmt.Errorf("%s; %w", at, err)
		}
		old := r.setObstacle(err)
		switch since := time.Since(began); {
		case !waits.Lasts(time.Now(), since) && old != nil && wordsOf(old) == wordsOf(err): // the log has it
		case since < time.Minute:
			r.c.Logger.Info("in no cell yet", "cause", err.Error())
		default:
			r.c.Logger.Warn("in no cell yet", "since", since.Round(time.Second), "cause", err.Error())
		}
		t := time.NewTimer(pause.Next())
		select {
		case <-t.C:
		case <-r.news:
		case <-life.Done():
		}
		t.Stop()
	}
}

// wordsOf is what an error says but for its numbers: times go on.
func wordsOf(err error) string {
	return strings.Map(func(c rune) rune {
		if '0' <= c && c <= '9' {
			return -1
		}
		return c
	}, err.Error())
}

// take does one step. It gives what brings the node into a cell, if that comes next, or why the node waits. With neither something
// has changed, and the next round is due.
func (r *Registrar) take(step Step) (enter func() error, err error) {
	r.setAsks(step.Do == Ask)
	switch step.Do {
	case Save:
		return nil, r.disk.SaveList(step.List, false)
	case Bind:
		return nil, r.disk.SaveList(step.List, true)
	case Run:
		return func() error { return r.adopt(step.List) }, nil
	case Renew:
		r.c.Logger.Warn("the founding of the cell begins anew: disks that took part in it are gone, and this one takes another name")
		if err := r.disk.Renew(); err != nil {
			return nil, err
		}
		if r.c.Renamed != nil {
			r.c.Renamed(r.server())
		}
		return nil, nil
	case Ask:
		return r.join(step)
	}
	return nil, step.Why
}

// setAsks notes whether the node wants to be taken in.
func (r *Registrar) setAsks(yes bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.asks = yes
}

// answer tells who this node is, which list it has saved or runs by, and in which cell it is, if any. All of that is synced.
func (r *Registrar) answer(ctx context.Context, from transport.PeerInfo, standing []byte) ([]byte, error) {
	r.hint(from.ID, standing)
	a := leadership.FoundAnswer{Cell: r.c.Cell, ID: r.c.ID, Peers: slices.Sorted(maps.Keys(r.c.Peers)), Confirms: true, JoinOnly: r.c.JoinOnly, Expect: r.c.Expect, Diskless: r.c.Diskless, Clock: r.c.Epoch()}
	a.Server, a.Life, a.Twin = r.server(), r.life, r.twinOf(ctx, from, standing)
	if f, ok := r.disk.Founding(); ok {
		a.Founded = &f
	} else if f, bound := r.disk.SavedList(); bound {
		a.Founded = &f
	} else if len(f.Servers) > 0 {
		a.Holds = &f
	}
	if id := r.net.CellID(); id != (wire.CellID{}) {
		a.CellID = hex.EncodeToString(id[:])
	}
	if r.cell.running() {
		a.Epoch, a.Led = r.disk.Identity().Epoch, r.inContact()
		a.Trial, a.Voted = r.Trial(), r.voted.Load() && !r.votes()
		for _, s := range r.cell.Configuration().Servers {
			if transport.NodeID(s.ID) == from.ID {
				a.Asker = s.ID
			}
		}
	}
	a.Joins = a.Founded == nil && r.disk.Identity().Epoch == 0 && r.joins()
	return json.Marshal(a)
}

// joins reports whether a node in no cell is one to take in.
func (r *Registrar) joins() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.asks || r.c.JoinOnly || r.c.Peers[r.c.ID] == ""
}

const (
	hintMax  = 512 // bounds what is kept of a question
	hintsMax = 64  // bounds of how many nodes; others are heard a little later
)

// hint looks whether a possible founder who asks stands otherwise than when he asked last. Then he is asked at once, and founding takes
// milliseconds and not some pauses.
func (r *Registrar) hint(id string, standing []byte) {
	if r.c.Peers[id] == "" && r.c.Expect == 0 || id == r.c.ID || len(standing) == 0 || len(standing) > hintMax {
		return
	}
	r.mu.Lock()
	old, known := r.mu.heard[id]
	if !known && len(r.mu.heard) >= hintsMax {
		r.mu.Unlock()
		return
	}
	if r.mu.heard == nil {
		r.mu.heard = make(map[string]string)
	}
	r.mu.heard[id] = string(standing)
	r.mu.Unlock()
	if old != string(standing) {
		life.Wake(r.news)
	}
}

// answerTime is for how long a round waits for an answer.
func (r *Registrar) answerTime() time.Duration { return max(time.Second, 2*r.c.HeartbeatTimeout) }

// hear asks at all addresses who is there and how he stands. The question tells how this node stands.
func (r *Registrar) hear(s Seeker) map[string]Heard {
	type reply struct {
		addr, near string
		Heard
	}
	addrs := s.Addrs()
	standing := fmt.Appendf(nil, "%s %d %v", s.Server, s.List.Epoch, s.Bound)
	replies := make(chan reply, len(addrs))
	asked := 0
	all := make(map[string]Heard, len(addrs))
	var own []string // addresses that lead to this node
	self := Heard{FoundAnswer: leadership.FoundAnswer{Cell: s.Cell, ID: s.ID, Server: s.Server}}
	for _, addr := range addrs {
		if addr == r.behindNAT {
			all[addr], own = self, append(own, addr)
			continue
		}
		if !r.c.Life.TryGo(func() {
			near, h := r.hearOne(addr, standing)
			replies <- reply{addr, near, h}
		}) {
			all[addr] = Heard{Err: fault.ErrClosed}
			continue
		}
		asked++
	}
	near := "" // where it is, as the end of a stream to another one
	for range asked {
		a := <-replies
		all[a.addr] = a.Heard
		switch {
		case a.Err != nil:
		case a.Server == s.Server:
			own = append(own, a.addr)
		default:
			near = a.near
		}
	}
	if r.c.Expect == 0 {
		return all
	}
	if len(own) == 0 {
		if addr := r.unreachableSelf(all); addr != "" {
			r.behindNAT, all[addr] = addr, self
		}
	}
	r.locate(own, near)
	return all
}

// hearOne asks at one address. near is this node's own end of the stream.
func (r *Registrar) hearOne(addr string, standing []byte) (near string, h Heard) {
	ctx, cancel := context.WithTimeout(r.c.Life.Life(), r.answerTime())
	defer cancel()
	who, b, err := r.net.CallAddr(ctx, addr, wire.KindFound, standing)
	if err != nil {
		return "", Heard{Err: err}
	}
	if h.FoundAnswer, h.Err = leadership.ParseFoundAnswer(b); h.Err != nil || r.c.Expect == 0 || cellOf(h.FoundAnswer) != "" {
		return who.Local, h
	}
	// A name without an answer is dialled all the same, for whoever answers may be in a cell, which others can join. If he is in none, that
	// says nothing of the rest, and nobody may found a cell beside them.
	if err := r.resolver.lacks(addr); err != nil {
		return "", Heard{Err: err}
	}
	return who.Local, h
}

// locate notes where others reach this node, which it may not have been told: at an address of Join that leads to it, and else at the
// host that it has towards others.
func (r *Registrar) locate(own []string, near string) {
	host, _, err := net.SplitHostPort(near)
	_, port, bad := net.SplitHostPort(r.net.Addr())
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case slices.Contains(own, r.mu.own):
	case len(own) > 0:
		r.mu.own = slices.Min(own)
	case r.mu.own == "" && err == nil && bad == nil:
		r.mu.own = net.JoinHostPort(host, port)
	}
}

// alone is the founding list of a cell of one.
func (r *Registrar) alone() storage.Founding {
	addr := cmp.Or(r.net.Addr(), r.c.ID) // without an address nobody dials it
	return storage.Founding{Epoch: r.c.Epoch(), Servers: []raft.Server{{Suffrage: raft.Voter, ID: r.server(), Address: raft.ServerAddress(addr)}}, Alone: true}
}

// adopt makes the node a founder of its cell, and starts raft.
func (r *Registrar) adopt(f storage.Founding) error {
	if err := r.disk.Found(f); err != nil {
		return err
	}
	return r.start(CellID(r.c.Cell, f), f.Epoch)
}

// join asks to be taken in.
func (r *Registrar) join(step Step) (enter func() error, err error) {
	a, err := r.ask(step.Addrs, &wire.MemberCall{Op: wire.MemberAdd})
	switch {
	case err != nil:
	case a.Cell == wire.CellID{} || a.Epoch == 0 || len(a.Servers) == 0:
		err = fmt.Errorf("%w: taken in by nobody", wire.ErrMessage)
	case step.Cell != "" && step.Cell != hex.EncodeToString(a.Cell[:]):
		err = fmt.Errorf("%w: cell %x answers, not %s", fault.ErrWrongCell, a.Cell, step.Cell)
	}
	if err != nil {
		return nil, fmt.Errorf("asking to be taken in: %w", err)
	}
	j := storage.Joining{Epoch: a.Epoch, CellID: a.Cell, Members: serversOf(a), Wish: !r.c.Nonvoter}
	return func() error {
		if err := r.disk.Joined(j); err != nil {
			return err
		}
		r.learn(j.Members)
		return r.start(j.CellID, j.Epoch)
	}, nil
}

func serversOf(a *wire.MemberAnswer) []raft.Server {
	list := make([]raft.Server, len(a.Servers))
	for i, s := range a.Servers {
		list[i] = raft.Server{ID: raft.ServerID(s.Server), Address: raft.ServerAddress(s.Addr)}
		if !s.Voter {
			list[i].Suffrage = raft.Nonvoter
		}
	}
	return list
}

// ask asks about this node itself, at one address after the other until somebody has brought the question to the cell leader and
// back.
func (r *Registrar) ask(addrs []string, q *wire.MemberCall) (*wire.MemberAnswer, error) {
	r.sign(q)
	payload := wire.KindAsk.AppendMemberCall(nil, q)
	var errs []error
	for _, addr := range addrs {
		if addr == q.Addr {
			continue
		}
		ctx, cancel := context.WithTimeout(r.c.Life.Life(), r.cell.CallTimeout())
		_, b, err := r.net.CallAddr(ctx, addr, wire.KindAsk, payload)
		cancel()
		if err == nil {
			var a wire.MemberAnswer
			if a, err = wire.KindAsk.ParseMemberAnswer(b); err == nil {
				return &a, nil
			}
		}
		if r.c.Life.Life().Err() != nil {
			return nil, r.c.Life.Life().Err()
		}
		errs = append(errs, fmt.Errorf("%s: %w", addr, err))
	}
	if len(errs) == 0 {
		return nil, fmt.Errorf("%w: no address of another member is known", fault.ErrNoLeader)
	}
	return nil, errors.Join(errs...)
}

// misplaced tells that the others look for this node at another port than it listens on. Nobody else can know both.
func (c *Config) misplaced() string {
	_, port, _ := net.SplitHostPort(c.Listen)
	_, sought, err := net.SplitHostPort(c.Peers[c.ID])
	if err != nil || port == sought || port == "0" || c.Advertise != "" {
		return ""
	}
	return fmt.Sprintf("the others look for this node at %s, as Peers says, and it listens on %s: use one port in both, or set Advertise", c.Peers[c.ID], c.Listen)
}

// sign puts this node into a question about it.
func (r *Registrar) sign(q *wire.MemberCall) {
	q.Name, q.ID, q.Server, q.Addr, q.Cell = r.c.Cell, r.c.ID, string(r.server()), r.ownAddr(), r.net.CellID()
	if q.Op == wire.MemberAdd {
		q.Addr = cmp.Or(q.Addr, r.c.Peers[r.c.ID]) // Listen names no host
	}
}

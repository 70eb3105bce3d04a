package join

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Two processes with copies of one directory are one member to the others: they vote and acknowledge in each other's name. So each
// process has a number of its own, its life. One that no leader speaks to, or that is not where the cell has it, tells another member
// its life before it asks for anything else. That one looks who is at the member's address. If somebody answers there with the same
// disk and another life, then both run now, since the question came before the answer, and who asked is the later one: it stops.
//
// A member that was started again, here or elsewhere, finds nobody: the process before it has ended, or it could not have opened
// the directory. A process that was copied together with its memory has the same life, and is not noticed.

// lifeQuestion begins a found question that tells a life. Older releases take it for text of which they make nothing.
const lifeQuestion = "life "

const (
	twinEvery = IntervalMax     // between two looks that found nobody
	twinTold  = 5 * time.Minute // for so long Twin tells of one that was refused
)

// refusal is a process that was refused.
type refusal struct {
	host string
	at   time.Time
}

func newLife() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// onlyOne fails if another process runs as this member, at the address that the cell has for it. While no other member can tell, it
// does not.
func (r *Registrar) onlyOne() error {
	if time.Since(r.looked) < twinEvery {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.c.Life.Life(), 4*r.c.HeartbeatTimeout)
	defer cancel()
	addrs := r.memberAddrs()
	answers := make(chan leadership.FoundAnswer, len(addrs))
	asked := 0
	for _, addr := range addrs {
		if r.c.Life.TryGo(func() { answers <- r.tellLife(ctx, addr) }) {
			asked++
		}
	}
	for range asked {
		a := <-answers
		if a.Life == "" || a.Server == r.server() {
			continue // no answer, an older release, or this node itself
		}
		if a.Twin == "" {
			r.looked = time.Now()
			return nil
		}
		return fmt.Errorf("%w: another process runs with a copy of this directory, and is member %s of the cell, at %s; if this node is to be another one, remove its directory and give it an ID of its own; if it is to take that one's place, stop that one first",
			fault.ErrInUse, r.c.ID, a.Twin)
	}
	return nil
}

func (r *Registrar) tellLife(ctx context.Context, addr string) leadership.FoundAnswer {
	_, b, err := r.net.CallAddr(ctx, addr, wire.KindFound, []byte(lifeQuestion+r.life))
	if err != nil {
		return leadership.FoundAnswer{}
	}
	a, err := leadership.ParseFoundAnswer(b)
	if err != nil {
		return leadership.FoundAnswer{}
	}
	return a
}

// twinOf gives the address at which another process than the one that asks runs as the same member, "" if none does.
func (r *Registrar) twinOf(ctx context.Context, from transport.PeerInfo, question []byte) string {
	life, ok := strings.CutPrefix(string(question), lifeQuestion)
	if !ok || !r.cell.running() || from.Server == r.server() {
		return ""
	}
	m, ok := leadership.FindServer(r.cell.Configuration(), from.Server)
	if !ok {
		return ""
	}
	short, cancel := context.WithTimeout(ctx, 2*r.c.HeartbeatTimeout)
	defer cancel()
	addr := string(m.Address)
	_, b, err := r.net.CallAddr(short, addr, wire.KindFound, nil)
	if err != nil {
		return ""
	}
	a, err := leadership.ParseFoundAnswer(b)
	if err != nil || a.Server != from.Server || a.Life == "" || a.Life == life || ctx.Err() != nil {
		return "" // who asked may have ended meanwhile, and been started again
	}
	host, _, err := net.SplitHostPort(from.Addr)
	if err != nil {
		host = from.Addr
	}
	r.refuse(m.ID, addr, cmp.Or(host, "an unknown address"))
	return addr
}

// refuse notes that a second process of a member is refused.
func (r *Registrar) refuse(id raft.ServerID, addr, host string) {
	r.mu.Lock()
	before := r.mu.refused[id]
	if r.mu.refused == nil {
		r.mu.refused = make(map[raft.ServerID]refusal)
	}
	r.mu.refused[id] = refusal{host, time.Now()}
	r.mu.Unlock()
	if before.host != host || time.Since(before.at) > twinTold {
		r.c.Logger.Warn("member runs twice", "member", transport.NodeID(id), "addr", addr, "refused", host,
			"cause", "two processes have copies of one directory", "cure", "on "+host+", remove the directory and give the node an ID of its own")
	}
}

// Twin gives the host of a second process that ran with a copy of a member's directory, and was refused here lately; "" if none was.
func (r *Registrar) Twin(id raft.ServerID) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t, ok := r.mu.refused[id]; ok && time.Since(t.at) < twinTold {
		return t.host
	}
	return ""
}

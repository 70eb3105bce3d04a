package join

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/base/sum"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// A cached DNS response lacks the newest replicas. If the older ones restart in place, they find
// only each other. So the new replicas call them; doc.go has the argument.

const (
	// maxNameAge is how long a new replica may be missing from the responses of the name service.
	maxNameAge = 2 * time.Minute
	// founderWaitHeartbeats is how long a new process waits for a call before it bootstraps a cell,
	// in heartbeat timeouts. A caller notices a loss within two, and its rounds are at most two
	// apart.
	founderWaitHeartbeats = 5
)

// recallPrefix begins a KindFound call that ends with the address of a running member. It stands
// for the cell's name and Join, because the called address may have passed to another service.
// Older releases ignore such a call's text.
func (c *Config) recallPrefix() string {
	return fmt.Sprintf("member %x at ", sum.OfString(fmt.Sprint(c.Cell, slices.Sorted(slices.Values(c.Join)))))
}

// recallLostVoters calls the addresses of voters that the cell has lost, for as long as the name
// may lack this node. The Raft leader knows which voters are lost. A node without a leader calls
// all.
func (r *Joiner) recallLostVoters() {
	life, heartbeat := r.config.Life, r.config.HeartbeatTimeout
	voted := make(map[raft.ServerAddress]bool) // the addresses at which this process has seen a voter
	for began := time.Now(); time.Since(began) < maxNameAge; {
		members := slices.Concat(r.cell.Configuration().Servers, r.namedMembers())
		answers := make(map[raft.ServerAddress]bool)
		for _, s := range members {
			_, silent, ok := r.net.Matched(s.ID)
			answers[s.Address] = answers[s.Address] || s.ID == r.serverID() || ok && silent < heartbeat
			if s.Suffrage == raft.Voter {
				voted[s.Address] = true
			}
		}
		next := time.Now().Add(pace.UntilNextTick(heartbeat))
		if r.cell.Leads() || min(time.Since(r.cell.lastContact()), time.Since(began)) >= 2*heartbeat {
			ctx, cancel := context.WithTimeout(life.Life(), 2*heartbeat)
			question := []byte(r.config.recallPrefix() + r.advertisedAddr())
			var calls sync.WaitGroup
			for addr := range voted {
				if !answers[addr] {
					calls.Go(func() { _, _, _ = r.net.CallAddr(ctx, string(addr), wire.KindFound, question) })
				}
			}
			calls.Wait()
			cancel()
		}
		if life.Pause(life.Life(), time.Until(next)) != nil || life.Life().Err() != nil {
			return
		}
	}
}

// noteRecall remembers the address of a member that has called this node, which is in no cell yet.
func (r *Joiner) noteRecall(from transport.PeerInfo, question []byte) {
	addr, ok := strings.CutPrefix(string(question), r.config.recallPrefix())
	if ok && from.ID != "" && !r.cell.isRunning() && rule.CheckAddr(addr) == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mu.recalledBy, r.mu.recalledAt = addr, time.Now()
	}
}

// founderWait returns how long after its start a node takes no step to bootstrap a cell. Addresses
// that stand in Join itself come from no cache.
func (r *Joiner) founderWait(s Planner) time.Duration {
	resolved := slices.ContainsFunc(s.Join, func(addr string) bool { return !slices.Contains(r.config.Join, addr) })
	if !r.config.Diskless || !resolved {
		return 0
	}
	return founderWaitHeartbeats * r.config.HeartbeatTimeout
}

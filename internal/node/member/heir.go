package member

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// heirHeartbeats bounds findHeir, in heartbeat time-outs. Each question needs a new connection.
const heirHeartbeats = 3

// findHeir gives a nonvoter that stays and wants a vote, so that it can carry a cell without disks on
// when all voters are closed. It prefers one that has passed its trial. "" means that there is none.
func (n *Node) findHeir(ctx context.Context) (heir raft.ServerID) {
	if !n.opts.Diskless {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, heirHeartbeats*n.opts.HeartbeatTimeout)
	defer cancel()
	answers := make(chan leadership.FoundAnswer)
	asked := 0
	for _, s := range n.Configuration().Servers {
		if s.Suffrage != raft.Voter && !n.leaves(s.ID) {
			asked++
			go func() { answers <- n.askAbout(ctx, s) }()
		}
	}
	tried := false
	for range asked {
		a := <-answers
		if tried || !a.WantsVote() || n.leaves(a.Server) {
			continue
		}
		heir, tried = a.Server, a.Trial == 0
		if tried {
			cancel()
		}
	}
	return heir
}

// askAbout asks a member about itself. It gives the zero value if that member does not answer.
func (n *Node) askAbout(ctx context.Context, s raft.Server) leadership.FoundAnswer {
	who, b, err := n.transport.CallAddr(ctx, string(s.Address), wire.KindFound, nil)
	if err != nil || who.Server != s.ID {
		return leadership.FoundAnswer{}
	}
	a, err := leadership.ParseFoundAnswer(b)
	if err != nil || a.Server != s.ID {
		return leadership.FoundAnswer{}
	}
	return a
}

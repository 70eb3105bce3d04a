package member

import (
	"context"

	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// assumeOldPromise delays this node's votes, because it may have promised a read lease before its
// restart. That would slow down every failover of a crash loop, so the node asks the Raft leader
// whether any read lease exists. After any error the promise just expires. The argument is in
// internal/protocol/readlease.
func (n *Node) assumeOldPromise() {
	longest := readlease.Time(readlease.Max)
	n.readLease.Promise(longest, 0, 0)
	n.Go(func() {
		ctx, cancel := context.WithTimeout(n.Life(), longest)
		defer cancel()
		for {
			r := n.proposer.route()
			if r.term == nil && r.server != "" {
				if _, err := n.transport.Call(ctx, r.server, wire.KindNoReadLease, nil); err == nil {
					n.readLease.Release(0, 0) // A promise that this process has made stays in force.
					return
				}
			}
			select {
			case <-r.changed:
			case <-ctx.Done():
				return
			}
		}
	})
}

// answerNoReadLease is the Raft leader's side of assumeOldPromise.
func (n *Node) answerNoReadLease(ctx context.Context, _ transport.PeerInfo, _ []byte) ([]byte, error) {
	term := n.proposer.route().term
	if term == nil {
		return nil, transport.ErrNotLeader
	}
	return nil, term.ConfirmNoReadLease(ctx)
}

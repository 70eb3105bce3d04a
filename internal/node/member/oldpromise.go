package member

import (
	"context"
	"errors"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// assumeOldPromise delays this node's votes, because it may have promised a read lease before its
// restart. That would slow down every failover of a crash loop, so the node asks the Raft leader
// whether any read lease depends on the promise. Without a confirmation, the promise just expires.
// The argument is in internal/protocol/readlease.
func (n *Node) assumeOldPromise() {
	longest := readlease.Time(readlease.Max)
	n.readLease.Promise(longest, 0, 0) // Term 0 is below the term of every real promise.
	n.Go(func() {
		ctx, cancel := context.WithTimeout(n.Life(), longest)
		defer cancel()
		for {
			r := n.proposer.route()
			var retry <-chan time.Time
			if r.term == nil && r.server != "" {
				_, err := n.transport.Call(ctx, r.server, wire.KindNoReadLease, nil)
				if err == nil {
					n.readLease.Release(0, 0) // A promise that this process has made stays in force.
					return
				}
				// A new Raft leader refuses calls until it has committed its first entry.
				if errors.Is(err, transport.ErrNotLeader) {
					retry = time.After(pace.Retry)
				}
			}
			select {
			case <-retry:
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

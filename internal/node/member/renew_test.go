package member

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// renewBehindSlowLeader sends a KeepAlive through a follower, and calls meanwhile while the Raft
// leader delays its response. That leader responds only if meanwhile returns true. In either case,
// the session must be renewed.
func renewBehindSlowLeader(t *testing.T, meanwhile func(t *testing.T, lead, follower *Node) bool) {
	inThree(t, func(t *testing.T, nodes []*Node, lead *Node) {
		follower := nodes[(slices.Index(nodes, lead)+1)%3]
		id := openSilent(t, follower)
		proceed := make(chan struct{})
		lead.transport.Handle(wire.KindKeepAlive, func(ctx context.Context, from transport.PeerInfo, b []byte) ([]byte, error) {
			select {
			case <-proceed:
				return lead.answerKeepAlive(ctx, from, b)
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		done := make(chan struct{})
		go func() {
			defer close(done)
			answer, err := follower.Renew(ctx, &wire.KeepAlive{Sessions: []uint64{id}})
			if err != nil || answer[0] != wire.RenewAlive {
				t.Errorf("the KeepAlive got %v, %v", answer, err)
			}
		}()
		synctest.Wait()
		if meanwhile(t, lead, follower) {
			close(proceed)
		}
		<-done
	})
}

// A follower that briefly loses contact with a healthy Raft leader still gets the response to its
// pending session renewal (KeepAlive).
func TestKeepAliveOutlastsLostContact(t *testing.T) {
	renewBehindSlowLeader(t, func(t *testing.T, _, follower *Node) bool {
		changed := follower.proposer.route().changed
		time.Sleep(follower.heartbeatInterval() / 2)
		for began := time.Now(); ; time.Sleep(7 * time.Millisecond) {
			// Shorten the follower's timeout so that the next heartbeat seems late, as it would in
			// a CPU-starved process.
			follower.reloadRaft(func(c *raft.ReloadableConfig) { c.HeartbeatTimeout = 5 * time.Millisecond })
			synctest.Wait()
			follower.setFollowerTimeouts()
			select {
			case <-changed:
				return true
			default:
			}
			if time.Since(began) > time.Second {
				t.Error("the follower has not given up on its leader")
				return true
			}
		}
	})
}

// When the Raft leader changes, a follower resends its pending session renewal (KeepAlive) to the
// new leader.
func TestKeepAliveFollowsNewLeader(t *testing.T) {
	renewBehindSlowLeader(t, func(t *testing.T, lead, follower *Node) bool {
		address := raft.ServerAddress(follower.transport.Addr())
		if err := lead.Raft().LeadershipTransferToServer(follower.Server(), address).Error(); err != nil {
			t.Error(err)
		}
		return false
	})
}

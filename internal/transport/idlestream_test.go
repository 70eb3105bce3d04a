package transport

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// lossyNetwork dials connections that can die one at a time, as behind a firewall that forgets them.
type lossyNetwork struct{ Network }

func (n lossyNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &lossyConn{Conn: c}, nil
}

type lossyConn struct {
	net.Conn
	dead atomic.Bool
}

func (c *lossyConn) Write(b []byte) (int, error) {
	if c.dead.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// withLeader runs f with a follower a, and the Raft leader b, of a cell of three.
func withLeader(t *testing.T, f func(t *testing.T, net *memnet.Net, a, b *raftNode)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		c := newRaftCell(t, net, 3, func(c *Config, _ *raft.Config) {
			c.Network = lossyNetwork{c.Network}
			c.Patience = pace.NewAdaptiveTimeout(testHeartbeat, 10*testHeartbeat)
		})
		defer c.close()
		c.apply(c.leader(), "x")
		f(t, net, c.others(c.leader())[0], c.leader())
	})
}

// openIdleStream opens a stream from a to b, and returns it when it has been idle for a while.
func openIdleStream(t *testing.T, a, b *raftNode, p purpose) *Stream {
	t.Helper()
	s, err := a.t.peer(b.t.Server(), "").links[p].awaitStream(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(3 * s.timeout)
	if quiet := s.age() - time.Duration(s.idle.readingSince.Load()); quiet < 2*s.timeout || s.Reason() != nil {
		t.Fatalf("the stream has been idle for %v, and has the error %v", quiet, s.Reason())
	}
	return s
}

// A stream that has been idle stays open for a call that takes many timeouts.
func TestIdleStreamCarriesLongCall(t *testing.T) {
	withLeader(t, func(t *testing.T, _ *memnet.Net, a, b *raftNode) {
		b.t.Handle(wire.KindForward, func(context.Context, PeerInfo, []byte) ([]byte, error) {
			time.Sleep(2 * idleStreamTimeout)
			return nil, nil
		})
		if _, err := openIdleStream(t, a, b, wire.RPC).Call(t.Context(), wire.KindForward, nil); err != nil {
			t.Error(err)
		}
	})
}

// A dead idle stream breaks one timeout after a call, even if the caller gives up before that.
// Without a call, it breaks after the next check.
func TestDeadIdleStreamBreaks(t *testing.T) {
	for _, call := range []bool{true, false} {
		withLeader(t, func(t *testing.T, _ *memnet.Net, a, b *raftNode) {
			s := openIdleStream(t, a, b, wire.RPC)
			s.raw.(*lossyConn).dead.Store(true)
			limit := idleCheckInterval
			if call {
				limit = s.timeout * 5 / 4
				ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
				defer cancel()
				_, _ = s.Call(ctx, wire.KindForward, nil)
			}
			if time.Sleep(limit); s.Reason() == nil {
				t.Errorf("call %v: the stream is open after %v", call, limit)
			}
		})
	}
}

// A peer that makes no offer to omit keepalives gets several in each timeout.
func TestDiallerWithoutOfferGetsAllKeepalives(t *testing.T) {
	withLeader(t, func(t *testing.T, _ *memnet.Net, a, b *raftNode) {
		s, err := a.t.openStreamWith(t.Context(), a.t.dial, b.t.Addr(), wire.RPC, b.t.Server())
		if err != nil {
			t.Fatal(err)
		}
		defer s.Fail(context.Canceled)
		frame := wire.BeginFrame(nil, wire.TypeAlive, 0)
		wire.EndFrame(frame, 0)
		for range 5 {
			if _, err := s.conn.Write(frame); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				if _, err := wire.ReadHeader(s.bufReader, 0, &s.headerBuf); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

func askForPreVote(a, b *raftNode) error {
	req := &raft.RequestPreVoteRequest{RPCHeader: a.t.responseHeader(raft.ProtocolVersionMax), Term: 1}
	return a.t.RequestPreVote(b.t.Server(), "", req, new(raft.RequestPreVoteResponse))
}

// A request for a vote gets its response although the peer has lost the idle stream.
func TestVoteRequestSurvivesDeadIdleStream(t *testing.T) {
	withLeader(t, func(t *testing.T, _ *memnet.Net, a, b *raftNode) {
		openIdleStream(t, a, b, wire.Control).raw.(*lossyConn).dead.Store(true)
		if err := askForPreVote(a, b); err != nil {
			t.Error(err)
		}
	})
}

// A request for a vote waits for a dial that takes longer than the heartbeat timeout.
func TestVoteRequestWaitsForSlowDial(t *testing.T) {
	withLeader(t, func(t *testing.T, net *memnet.Net, a, b *raftNode) {
		net.Reset(a.id, b.id)
		synctest.Wait()
		net.Distance(b.id, 150*time.Millisecond)
		if err := askForPreVote(a, b); err != nil {
			t.Error(err)
		}
	})
}

package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A client keeps its connection to the last member, which is slow to say that it cannot list the members.
func TestClientKeepsConnectionWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		a, b, c := newMember(t, net, "a", 1, 1), newMember(t, net, "b", 1, 1), newMember(t, net, "c", 1, 1)
		home(t, net, a, b, c)
		a.on(wire.KindManage, func(ctx context.Context, _ []byte) ([]byte, error) {
			life.Sleep(ctx, wire.ManageTime(time.Second))
			return nil, fault.ErrNoLeader
		})
		conn, asked := a.connLife(), a.times(wire.KindManage)
		_, _ = b.Close(), c.Close()
		time.Sleep(time.Minute)
		if a.times(wire.KindManage) == asked {
			t.Fatal("the client has not asked for the list of members")
		}
		if conn.Err() != nil {
			t.Error("the client has closed its working connection")
		}
	})
}

// A client closes the connection to a member that is silent for longer than the kind of call allows.
func TestClientClosesConnectionAfterMaxSilence(t *testing.T) {
	for name, c := range map[string]struct {
		kind  wire.Kind
		limit time.Duration
	}{
		"read":          {wire.KindQuery, 4 * time.Second},
		"operator call": {wire.KindManage, 13 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := memnet.New()
				a := newMember(t, net, "a", 1, 1)
				r, _ := home(t, net, a)
				a.on(c.kind, func(ctx context.Context, _ []byte) ([]byte, error) {
					<-ctx.Done()
					return nil, ctx.Err()
				})
				conn := a.connLife()
				go func() {
					if c.kind == wire.KindManage {
						_, _ = r.Manage(t.Context(), &wire.MemberCall{Op: wire.MemberList})
					} else {
						_, _ = r.Query(t.Context(), wire.Query{})
					}
				}()
				if time.Sleep(c.limit - time.Second); conn.Err() != nil {
					t.Errorf("the connection was closed before %v", c.limit)
				}
				if time.Sleep(2 * time.Second); conn.Err() == nil {
					t.Errorf("the connection is still open after %v", c.limit)
				}
			})
		})
	}
}

// connLife returns a context that ends with the most recent connection from a client.
func (m *member) connLife() context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.client.Life()
}

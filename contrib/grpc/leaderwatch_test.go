package chubbygrpc

import (
	"net/url"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/resolver"

	"github.com/chubbygo/chubby/chubbytest"
)

// slowResolverConn records the addresses that a resolver gives it. Each update takes delay.
type slowResolverConn struct {
	resolver.ClientConn
	delay time.Duration
	addrs []string
}

func (c *slowResolverConn) UpdateState(s resolver.State) error {
	time.Sleep(c.delay)
	for _, a := range s.Addresses {
		c.addrs = append(c.addrs, a.Addr)
	}
	return nil
}

// If the leader changes while a second connection joins the watch, each connection gets both leaders in order.
func TestJoiningConnectionGetsLeadersInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := chubbytest.NewCell(t, 1).Leader().Client
		former, err := client.Campaign(t.Context(), "/leader", []byte("a:1"))
		if err != nil {
			t.Fatal(err)
		}
		b := &leaderBuilder{client: client}
		build := func(cc resolver.ClientConn) resolver.Resolver {
			r, err := b.Build(resolver.Target{URL: url.URL{Scheme: LeaderScheme, Path: "/leader"}}, cc, resolver.BuildOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		first, second := &slowResolverConn{}, &slowResolverConn{delay: 2 * time.Second}
		firstResolver := build(first)
		time.Sleep(time.Second)
		time.AfterFunc(time.Second, func() {
			if err := former.Resign(t.Context()); err != nil {
				t.Error(err)
			}
			if _, err := client.Campaign(t.Context(), "/leader", []byte("b:1")); err != nil {
				t.Error(err)
			}
		})
		build(second).Close()
		firstResolver.Close()
		if want := []string{"a:1", "b:1"}; !slices.Equal(first.addrs, want) || !slices.Equal(second.addrs, want) {
			t.Errorf("got %v and %v, want %v for both", first.addrs, second.addrs, want)
		}
	})
}

package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/client"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A client learns the addresses of new members from the cell, so it keeps working after all its
// configured addresses have stopped responding.
func TestClientDiscoversReplacedMembers(t *testing.T) {
	for _, retries := range []int{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			net := memnet.New()
			a, b, c, d := newMember(t, net, "a", 1, 1), newMember(t, net, "b", 1, 1), newMember(t, net, "c", 1, 1), newMember(t, net, "d", 1, 1)
			name := func(members ...*member) {
				var list wire.MemberAnswer
				for _, m := range members {
					list.Servers = append(list.Servers, wire.MemberServer{Server: "s-" + m.name, Addr: m.name + ":1", Voter: true})
				}
				for _, m := range members {
					m.on(wire.KindManage, answer(wire.Encode(nil, &list), nil))
				}
			}
			name(a, b, c)
			conf := config(net, a)
			conf.Addrs = append(conf.Addrs, "old-b:1", "old-c:1")
			conf.MaxRetries = retries
			r, _ := dial(t, conf)
			name(b, c, d)
			_ = a.Close()
			time.Sleep(5 * time.Minute)
			if d.times(wire.KindAttach) == 0 {
				t.Error("the client does not know the member that came last")
			}
			_ = b.Close()
			time.Sleep(10 * time.Second)
			if at := where(t, r, c, d); at == "" || len(at) > 1 {
				t.Errorf("with none of the addresses that were configured: asked %q", at)
			}
			// The only configured address that still responds leads to a node of a different, newer
			// cell, which lists its own members. The client must stay with its original cell.
			x := newMember(t, net, "old-b", 2, 9)
			name(x, newMember(t, net, "y", 2, 9), newMember(t, net, "z", 2, 9))
			time.Sleep(5 * time.Minute)
			if at := where(t, r, c, d); len(at) != 1 {
				t.Errorf("beside a stranger: asked %q", at)
			}
		})
	}
}

// A client that is mistakenly configured with the addresses of two different cells returns an error
// instead of picking one cell.
func TestDiscoveryDoesNotChooseBetweenTwoCells(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		var first []*member
		for cell, names := range []string{"abc", "xyz"} {
			var list wire.MemberAnswer
			for i, name := range names {
				m := newMember(t, net, string(name), byte(cell+1), uint64(cell+1))
				list.Servers = append(list.Servers, wire.MemberServer{Server: "s-" + m.name, Addr: m.name + ":1", Voter: true})
				if i == 0 {
					first = append(first, m)
				}
			}
			first[cell].on(wire.KindManage, answer(wire.Encode(nil, &list), nil))
		}
		conf := config(net, first...)
		conf.Addrs = append(conf.Addrs, "old:1")
		r, err := client.New(conf)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if got, err := r.Meet(within(t, time.Minute)); err == nil {
			t.Errorf("a client of one of two cells: %+v", got)
		}
	})
}

package discovery

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// A client keeps its lock when its member freezes, although its only name lists IPv6 addresses first
// and the members listen only at IPv4.
func TestDualStackClientLeavesFrozenMember(t *testing.T) {
	withSite(t, func(s *site) {
		s.bootstrap(3, s.namedPeers)
		ips := []string{"fd00::1", "fd00::2", "fd00::3"}
		for i := range 3 { // The client's first member is a follower.
			ips = append(ips, s.members[(s.leader()+1+i)%3].ip)
		}
		s.net.Name("all", ips...)
		remote := s.dial(chubby.DialOptions{Addrs: []string{"all:1"}})
		lock, err := remote.client.Lock(s.within(time.Minute), "/job")
		s.must(err)
		held, gate := lock.Context(), s.homeOf(remote).hooks.Gate
		gate.Shut()
		defer gate.Open()
		time.Sleep(20 * time.Second)
		if held.Err() != nil {
			s.Error("the client lost its lock, although two members work")
		}
	})
}

package connlimit

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

// When too many clients connect at once, a node admits them in order of arrival, except that no
// single host may crowd out other hosts.
func TestHandshakesRunInArrivalOrder(t *testing.T) {
	// The queue limits concurrent handshakes. There are two exceptions to the order: cell members
	// skip the queue, and no single host may take every slot.
	for name, c := range map[string]struct {
		come  string // the hosts that connect, in order; m is a member's host
		leave string // the hosts that then release a slot, in order
		want  string // the connections that got a slot, in order; a2 is the second from host a
	}{
		"free slots":                     {"a b c", "", "a1 b1 c1"},
		"a crowd of hosts waits in line": {"a b c d e f", "a b", "a1 b1 c1 d1 e1 f1"},
		"one host leaves room":           {"a a a a b", "", "a1 a2 b1"},
		"and has its turn":               {"a a a a b", "a a", "a1 a2 b1 a3 a4"},
		"members do not wait":            {"a b c d e m m", "", "a1 b1 c1 d1 m1 m2"},
		"nor does anybody overtake":      {"a b c d e m m", "a", "a1 b1 c1 d1 m1 m2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := NewHandshakeQueue(4, 1)
				r.AddMemberHost("m")
				stop := make(chan struct{})
				defer close(stop)
				got := make(chan string, 10)
				count := make(map[string]int)
				for _, host := range strings.Fields(c.come) {
					count[host]++
					who := fmt.Sprint(host, count[host])
					go func() {
						if r.Acquire(host, false, stop) {
							got <- who
						}
					}()
					synctest.Wait()
				}
				for _, host := range strings.Fields(c.leave) {
					r.Release(host)
					synctest.Wait()
				}
				close(got)
				var list []string
				for who := range got {
					list = append(list, who)
				}
				if all := strings.Join(list, " "); all != c.want {
					t.Errorf("%s, want %s", all, c.want)
				}
			})
		})
	}
}

// When too many incoming connections wait for a handshake, a node drops a connection of the host
// that has the most waiting.
func TestFullHandshakeQueueDropsConnectionOfBusiestHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewHandshakeQueue(1, 1)
		stop := make(chan struct{})
		defer close(stop)
		if !r.Acquire("a", false, stop) {
			t.Fatal("no slot")
		}
		sent := make(chan string, 4)
		for _, host := range []string{"a", "a", "b"} {
			go func() {
				if !r.Acquire(host, host == "b", stop) {
					sent <- host
				}
			}()
			synctest.Wait()
		}
		if len(sent) != 1 || <-sent != "a" || r.numWaiters != 2 {
			t.Errorf("%d wait", r.numWaiters)
		}
	})
}

package celltest

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// narrowTCP is a narrow network whose connections have TCP_INFO, as on Linux. An end that has lost
// none of its own data reports the state of a real, idle socket, on which all is acknowledged.
type narrowTCP struct {
	narrow
	socket syscall.Conn
}

type narrowTCPListener struct {
	net.Listener
	network narrowTCP
}

type narrowTCPConn struct {
	*narrowConn
	socket syscall.Conn
}

// withNarrowTCP returns the option for a narrowTCP network. Call it outside the bubble.
func withNarrowTCP(t *testing.T, at *atomic.Pointer[string]) func(*chubby.Options) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	socket, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	return func(o *chubby.Options) { o.Network = narrowTCP{narrow{o.Network, o.ID, at}, socket.(syscall.Conn)} }
}

func (n narrowTCP) Listen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := n.narrow.Listen(ctx, addr)
	return narrowTCPListener{l, n}, err
}

func (n narrowTCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.addSocket(n.narrow.Dial(ctx, addr))
}

func (l narrowTCPListener) Accept() (net.Conn, error) {
	return l.network.addSocket(l.Listener.Accept())
}

func (n narrowTCP) addSocket(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return narrowTCPConn{c.(*narrowConn), n.socket}, nil
}

func (c narrowTCPConn) SyscallConn() (syscall.RawConn, error) {
	if c.stuck.Load() {
		return nil, errors.New("data is unacknowledged")
	}
	return c.socket.SyscallConn()
}

func withTimeouts(heartbeat, lease time.Duration) func(*chubby.Options) {
	return func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = heartbeat, lease }
}

// A Raft leader whose large packets are lost steps down in the documented time, although its
// followers take it for busy and keep their connections open for longer.
func TestLeaderWithBadMTUStepsDownOnLinux(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for name, tt := range map[string]struct{ heartbeat, lease, limit time.Duration }{
		"defaults":      {limit: 20 * time.Second},
		"short lease":   {lease: 3 * time.Second, limit: 15 * time.Second},
		"long timeouts": {time.Second, time.Minute, 90 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			at := new(atomic.Pointer[string])
			inIdleAndBusyCell(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				id, other := leader.Status().ID, cell.Node(others(3, cell.Index(leader))[0])
				mustSet(t, other, "/small", "0")
				at.Store(&id)
				defer at.Store(nil)
				const election = 5 * time.Second
				if _, err := other.Set(within(t, tt.limit+election), "/large", make([]byte, 4000)); err != nil {
					t.Errorf("%s leads, and before it was %s: %v", other.Status().LeaderID, id, err)
				}
			}, withTimeouts(tt.heartbeat, tt.lease), withNarrowTCP(t, at))
		})
	}
}

// If large packets are lost in one direction between the Raft leader and one follower, that
// follower writes and reads large values through a relay, and no election takes place.
func TestMTUBlackHoleIsRelayedOnLinux(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for name, toLeader := range map[string]bool{"to the follower": false, "to the Raft leader": true} {
		t.Run(name, func(t *testing.T) {
			at := new(atomic.Pointer[string])
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				far, before := cell.Node(others(3, cell.Index(leader))[0]), leader.Status()
				mustSet(t, far, "/small", "0")
				route := before.ID + ">" + far.Status().ID
				if toLeader {
					route = far.Status().ID + ">" + before.ID
				}
				at.Store(&route)
				defer at.Store(nil)
				ctx := within(t, 35*time.Second)
				if _, err := far.Set(ctx, "/large", make([]byte, 4000)); err != nil {
					t.Fatal(err)
				}
				if _, err := far.Get(ctx, "/large"); err != nil {
					t.Error(err)
				}
				if term := leader.Status().Term; term != before.Term {
					t.Errorf("the term went from %d to %d", before.Term, term)
				}
			}, withNarrowTCP(t, at))
		})
	}
}

// A new Raft leader does not blame the network when the disks of all its followers hang, even if
// its connections are reset meanwhile.
func TestLeaderStaysWhileDisksOfFollowersHang(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	// With these timeouts, a connection that receives nothing ends after about 14 s.
	timeouts := withTimeouts(400*time.Millisecond, 30*time.Second)
	for name, resets := range map[string][]time.Duration{
		"no reset":        nil,
		"reset at 14 s":   {13 * time.Second},
		"frequent resets": {6 * time.Second, 6 * time.Second, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			var network *memnet.Net
			findNetwork := func(o *chubby.Options) { network = o.Network.(*memnet.Host).Net() }
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				mustSet(t, leader, "/a", "0")
				time.Sleep(time.Second)
				before := leader.Status()
				var followers []string
				for _, i := range others(3, cell.Index(leader)) {
					followers = append(followers, cell.Node(i).Status().ID)
					cell.StallDisk(i)
					defer cell.Resume(i)
				}
				if _, err := leader.Set(within(t, 100*time.Millisecond), "/a", nil); err == nil {
					t.Fatal("a write has succeeded without the disks")
				}
				for _, pause := range resets {
					time.Sleep(pause)
					for _, id := range followers {
						network.Reset(before.ID, id)
					}
				}
				time.Sleep(15 * time.Second)
				if now := leader.Status(); now.LeaderID != before.ID || now.Term != before.Term {
					t.Errorf("%q leads in term %d, want %s in term %d", now.LeaderID, now.Term, before.ID, before.Term)
				}
			}, timeouts, findNetwork, withNarrowTCP(t, new(atomic.Pointer[string])))
		})
	}
}

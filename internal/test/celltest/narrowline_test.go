package celltest

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// narrow is a network in which what one node sends is lost if it is large, as in a tunnel that drops packets of full size. It is sent
// again and again, so nothing behind it gets through on that connection.
type narrow struct {
	chubby.Network
	id string
	at *atomic.Pointer[string] // whose messages are lost, or "n0>n1": those to another; nil = nobody's
}

const narrowest = 1300

type narrowListener struct {
	net.Listener
	narrow
}

type narrowConn struct {
	net.Conn
	narrow
	stuck atomic.Bool
}

func (n narrow) Listen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, addr)
	return narrowListener{l, n}, err
}

func (n narrow) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &narrowConn{Conn: c, narrow: n}, nil
}

func (l narrowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &narrowConn{Conn: c, narrow: l.narrow}, nil
}

func (c *narrowConn) Write(b []byte) (int, error) {
	to, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	if at := c.at.Load(); at != nil && (*at == c.id || *at == c.id+">"+to) && len(b) > narrowest {
		c.stuck.Store(true)
	}
	if c.stuck.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// A leader whose heartbeats arrive and whose entries do not would keep a cell in which nothing can be written. It gives way; but one whose
// line is merely slow does not.
func TestLeaderThatIsOnlyHeardGivesWay(t *testing.T) {
	for name, lost := range map[string]bool{"lost": true, "slow": false} {
		t.Run(name, func(t *testing.T) {
			at := new(atomic.Pointer[string])
			var network *memnet.Net
			journals := new(journals)
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				leader := cell.Leader()
				id := leader.Status().ID
				other := cell.Node(others(3, cell.Index(leader))[0])
				mustSet(t, other, "/small", "0")
				term := leader.Status().Term
				size := 60 << 10
				if lost {
					at.Store(&id)
				} else {
					size = 240 << 10
					network.Drip(4<<10, 500*time.Millisecond)
				}
				large := make(chan error, 1)
				began := time.Now()
				go func() {
					_, err := leader.Set(within(t, time.Minute), "/large", make([]byte, size))
					large <- err
				}()
				time.Sleep(time.Second)
				mustSet(t, other, "/small", "1")
				took := time.Since(began)
				if lost {
					at.Store(nil)
				}
				if err := <-large; err != nil {
					t.Error(err)
				}
				now := cell.Leader().Status()
				told := strings.Count(strings.Join(journals.take(id), "\n"), "leadership given up")
				if lost != (now.ID != id) || lost != (now.Term != term) || lost != (told == 1) || took < 10*time.Second || lost && took > 15*time.Second {
					t.Errorf("after %v %s leads in term %d, and before it was %s in %d, which told %d times that it gives up", took, now.ID, now.Term, id, term, told)
				}
				network.Drip(0, 0)
			}, journals.options, func(o *chubby.Options) {
				network = o.Network.(*memnet.Host).Net()
				o.Network = narrow{o.Network, o.ID, at}
			})
		})
	}
}

// A line loses what is large, and the others do not. The member at its end has it by another way, and the leader stays.
func TestNarrowLineToOneMember(t *testing.T) {
	t.Parallel()
	at := new(atomic.Pointer[string])
	journals := new(journals)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		leader := cell.Leader()
		far := cell.Node(others(3, cell.Index(leader))[0])
		id, term := leader.Status().ID, leader.Status().Term
		mustSet(t, far, "/a", "0")
		line := id + ">" + far.Status().ID
		at.Store(&line)
		value := strings.Repeat("x", 60<<10)
		for range 3 {
			mustSet(t, leader, "/a", value)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			if e, err := far.Get(ctx, "/a"); err != nil || string(e.Data) != value {
				t.Errorf("a read at the other end: %d bytes, %v", len(e.Data), err)
			}
			cancel()
			time.Sleep(time.Minute)
		}
		at.Store(nil)
		if now := cell.Leader().Status(); now.Term != term {
			t.Errorf("the term went from %d to %d", term, now.Term)
		}
		if told := strings.Join(journals.take(id), "\n"); strings.Count(told, "line to member broken") != 1 || !strings.Contains(told, "MTU") {
			t.Errorf("told: %s", told)
		}
	}, journals.options, func(o *chubby.Options) { o.Network = narrow{o.Network, o.ID, at} })
}

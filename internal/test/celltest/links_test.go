package celltest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// leadFrom makes node i the Raft leader, and returns that node once every node has a session.
func leadFrom(t *testing.T, cell *chubbytest.Cell, i int) *chubby.Node {
	t.Helper()
	if err := cell.Leader().TransferLeadership(within(t, time.Minute), fmt.Sprint("n", i)); err != nil {
		t.Fatal(err)
	}
	for _, n := range cell.Nodes() {
		mustSet(t, n, "/key", "")
	}
	return cell.Node(i)
}

// slowDown gives all links of a cell a round trip and all disks a time for each flush, and waits
// until the cell has adapted its timeouts.
func slowDown(cell *chubbytest.Cell, roundTrip, flush time.Duration) {
	for i := range cell.Nodes() {
		cell.SlowDisk(i, flush)
	}
	cell.Delay(roundTrip/2, roundTrip/2)
	time.Sleep(6 * time.Second)
}

// wantDoneWithin fails the test unless call succeeds within limit.
func wantDoneWithin(t *testing.T, what string, limit time.Duration, call func() error) {
	t.Helper()
	began := time.Now()
	if err := call(); err != nil || time.Since(began) > limit {
		t.Errorf("%s took %v, with error %v; want at most %v, and no error", what, time.Since(began), err, limit)
	}
}

// hostLinks gives each member a link of limited speed in each direction, which all of the member's
// connections share. It can also put members into a second region. Unlike memnet, it lets a
// connection have many megabytes in flight, as TCP does.
type hostLinks struct {
	mu      sync.Mutex
	kbit    map[string]int       // the speed of a host's link; 0 is unlimited
	freeAt  map[string]time.Time // when the queue "from HOST" or "to HOST" is empty
	distant []string             // the hosts of the second region
	sent    int                  // bytes that all members have sent
}

const (
	regionRoundTrip = 70 * time.Millisecond
	linkQueueTime   = 400 * time.Millisecond // a sender waits while the queue of a link is this long
	linkPacketBytes = 4 << 10
)

// newHostLinks returns unlimited links, with the given hosts in a second region. Call it in the bubble
// before the cell is made.
func newHostLinks(t *testing.T, distant ...string) *hostLinks {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // The queues drain after the cell has closed.
	return &hostLinks{kbit: make(map[string]int), freeAt: make(map[string]time.Time), distant: distant}
}

func (l *hostLinks) options(o *chubby.Options) { o.Network = linkedNetwork{o.Network, l} }

func (l *hostLinks) setSpeed(host string, kbit int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kbit[host] = kbit
}

func (l *hostLinks) sentBytes() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent
}

// carry waits for room in the queues between two hosts, and returns when a packet will arrive.
func (l *hostLinks) carry(from, to string, bytes int) time.Time {
	l.mu.Lock()
	l.sent += bytes
	now := time.Now()
	due := now
	for queue, kbit := range map[string]int{"from " + from: l.kbit[from], "to " + to: l.kbit[to]} {
		if kbit > 0 {
			wait := max(l.freeAt[queue].Sub(now), 0) + time.Duration(8*bytes)*time.Millisecond/time.Duration(kbit)
			l.freeAt[queue] = now.Add(wait)
			due = now.Add(max(wait, due.Sub(now)))
		}
	}
	l.mu.Unlock()
	time.Sleep(time.Until(due) - linkQueueTime)
	if slices.Contains(l.distant, from) != slices.Contains(l.distant, to) {
		due = due.Add(regionRoundTrip / 2)
	}
	return due
}

type linkedNetwork struct {
	chubby.Network
	links *hostLinks
}

func (n linkedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.links.wrap(n.Network.Dial(ctx, addr))
}

func (n linkedNetwork) Listen(ctx context.Context, addr string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, addr)
	return linkedListener{l, n.links}, err
}

type linkedListener struct {
	net.Listener
	links *hostLinks
}

func (l linkedListener) Accept() (net.Conn, error) { return l.links.wrap(l.Listener.Accept()) }

// linkedConn writes through a socket buffer and the queues of the links.
type linkedConn struct {
	net.Conn
	buffer chan []byte
	life   context.Context
	end    func()
}

func (l *hostLinks) wrap(inner net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	from, _, _ := net.SplitHostPort(inner.LocalAddr().String())
	to, _, _ := net.SplitHostPort(inner.RemoteAddr().String())
	c := &linkedConn{Conn: inner, buffer: make(chan []byte, 512)}
	c.life, c.end = context.WithCancel(context.Background())
	type packet struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan packet, 2048)
	go func() {
		defer close(inFlight)
		for {
			select {
			case data := <-c.buffer:
				inFlight <- packet{data, l.carry(from, to, len(data))}
			case <-c.life.Done():
				return
			}
		}
	}()
	go func() {
		for p := range inFlight {
			time.Sleep(time.Until(p.due))
			if _, err := inner.Write(p.data); err != nil {
				c.end()
			}
		}
	}()
	return c, nil
}

func (c *linkedConn) Write(b []byte) (int, error) {
	for data := range slices.Chunk(slices.Clone(b), linkPacketBytes) {
		select {
		case c.buffer <- data:
		case <-c.life.Done():
			return 0, net.ErrClosed
		}
	}
	return len(b), nil
}

func (c *linkedConn) Close() error {
	c.end()
	return c.Conn.Close()
}

func (c *linkedConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *linkedConn) SetWriteDeadline(time.Time) error { return nil }

package connlimit

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Pending bounds connections that cost their other end nothing to keep open: those that have
// sent nothing yet, and those that only ask a question. It has few slots. If all are taken, a new
// connection still gets one, because the oldest connection of the host with the most connections is
// closed. So a host that holds many connections evicts its own, and a peer that finishes quickly is
// not affected.
type Pending struct {
	slots chan struct{} // semaphore for the goroutines that serve pending connections
	mu    struct {
		sync.Mutex
		conns []pendingConn // in order of arrival
	}
}

type pendingConn struct {
	conn      net.Conn
	host      string
	arrivedAt time.Time
}

// evictionGrace is how long a pending connection is safe from eviction. A busy machine needs a
// moment to read what has arrived.
const evictionGrace = 50 * time.Millisecond

// NewPending returns a Pending with size slots.
func NewPending(size int) *Pending { return &Pending{slots: make(chan struct{}, size)} }

// Acquire waits for a slot for conn until stop is closed, and reports whether it got one. Release
// gives the slot back.
func (l *Pending) Acquire(conn net.Conn, stop <-chan struct{}) bool {
	host := HostOf(conn.RemoteAddr())
	for entered := false; !entered; {
		select {
		case l.slots <- struct{}{}:
			entered = true
			continue
		default:
		}
		var graceOver <-chan time.Time
		if d := l.evict(host); d > 0 {
			graceOver = time.After(d)
		}
		// The goroutine of an evicted connection releases its slot at once.
		select {
		case l.slots <- struct{}{}:
			entered = true
		case <-graceOver:
		case <-stop:
			return false
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.conns = append(l.mu.conns, pendingConn{conn, host, time.Now()})
	return true
}

// Release gives back the slot of conn. It does not close conn.
func (l *Pending) Release(conn net.Conn) {
	l.mu.Lock()
	l.mu.conns = slices.DeleteFunc(l.mu.conns, func(v pendingConn) bool { return v.conn == conn })
	l.mu.Unlock()
	<-l.slots
}

// Len returns how many slots are taken.
func (l *Pending) Len() int { return len(l.slots) }

// evict closes the oldest connection of the host that has the most, counting one more for the host
// newcomer. If that connection is younger than evictionGrace, evict closes nothing and returns the
// time that is left.
func (l *Pending) evict(newcomer string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := map[string]int{newcomer: 1}
	most := 1
	for _, v := range l.mu.conns {
		counts[v.host]++
		most = max(most, counts[v.host])
	}
	for i, v := range l.mu.conns {
		if counts[v.host] == most {
			if d := evictionGrace - time.Since(v.arrivedAt); d > 0 {
				return d
			}
			l.mu.conns = slices.Delete(l.mu.conns, i, i+1)
			_ = v.conn.Close()
			return 0
		}
	}
	return 0
}

// HostOf returns the host of an address. For IPv6 it returns the /64 network, because one host can
// use any address in it. For nil it returns "".
func HostOf(a net.Addr) string {
	text := fmt.Sprint(a) // a.String would panic for nil, and may for a nil pointer
	ap, err := netip.ParseAddrPort(text)
	if err != nil {
		host, _, _ := net.SplitHostPort(text)
		return host
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	network, _ := ip.Prefix(64)
	return network.String()
}

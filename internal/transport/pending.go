package transport

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// pendingConns holds connections whose other end has nothing to lose by staying: those that have not said who they are, and those
// that only ask a question. Its places are few. Whoever comes when all are taken gets one all the same: the oldest
// connection of the host that has the most is closed. So whoever holds many drives out its own, and who has something to say
// says it and goes.
type pendingConns struct {
	places chan struct{} // one for each goroutine that serves a pending connection
	mu     struct {
		sync.Mutex
		conns []pendingConn // in the order in which they came
	}
}

type pendingConn struct {
	conn net.Conn
	host string
	came time.Time
}

// pendingTime is for how long each may stay at least: a machine that is busy needs a moment to hear what was said.
const pendingTime = 50 * time.Millisecond

func newPendingConns(size int) *pendingConns { return &pendingConns{places: make(chan struct{}, size)} }

// enter gives conn a place, and waits for it until stop is closed. It reports whether there was one; leave gives it back.
func (l *pendingConns) enter(conn net.Conn, stop <-chan struct{}) bool {
	host := hostOf(conn.RemoteAddr())
	for entered := false; !entered; {
		select {
		case l.places <- struct{}{}:
			entered = true
			continue
		default:
		}
		var early <-chan time.Time
		if d := l.evict(host); d > 0 {
			early = time.After(d)
		}
		select { // Who was closed notices at once.
		case l.places <- struct{}{}:
			entered = true
		case <-early:
		case <-stop:
			return false
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.conns = append(l.mu.conns, pendingConn{conn, host, time.Now()})
	return true
}

// leave gives back the place of conn. It stays open, unless it was closed to make room.
func (l *pendingConns) leave(conn net.Conn) {
	l.mu.Lock()
	l.mu.conns = slices.DeleteFunc(l.mu.conns, func(v pendingConn) bool { return v.conn == conn })
	l.mu.Unlock()
	<-l.places
}

// evict closes the oldest connection of the host that would have the most with one more from newcomer. If that has just come, it
// gives the time until it may be closed.
func (l *pendingConns) evict(newcomer string) time.Duration {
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
			if d := pendingTime - time.Since(v.came); d > 0 {
				return d
			}
			l.mu.conns = slices.Delete(l.mu.conns, i, i+1)
			_ = v.conn.Close()
			return 0
		}
	}
	return 0
}

// hostOf names whom an address belongs to: of IPv6 the network, because one host has as many addresses as it likes.
func hostOf(a net.Addr) string {
	if a == nil {
		return ""
	}
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		host, _, _ := net.SplitHostPort(a.String())
		return host
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	network, _ := ip.Prefix(64)
	return network.String()
}

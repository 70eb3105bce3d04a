package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/hook"
)

// Names of members need time: the first name server may be down, which costs 5 s on most systems, and the first address of a name may
// belong to a machine that is gone. So a look-up has a time of its own, goes on when its caller gives up, and serves the next attempt.
// The addresses of a name are then tried beside each other.

const (
	lookupTimeout = 30 * time.Second
	lookupLasts   = 5 * time.Second // for how long an answer serves others: machines come back under other addresses
	dialStagger   = 250 * time.Millisecond
	dialAddrs     = 16  // of one name that are tried
	resolveMost   = 128 // of one name that Resolve gives: each is asked in each round
)

// names looks names up, each once at a time.
type names struct {
	life  context.Context
	spawn func(func()) bool
	ask   func(ctx context.Context, host string) ([]string, error) // nil: the Network looks names up
	dials atomic.Uint32                                            // of names; see turn

	mu    sync.Mutex
	known map[string]*lookup // those that run, and those that were answered lately
}

// lookupOf gives how the names of a network are looked up, or nil if it does that itself, as one of the program's own.
func lookupOf(n network) func(ctx context.Context, host string) ([]string, error) {
	switch n := n.(type) {
	case TCP:
		return net.DefaultResolver.LookupHost
	case interface {
		LookupHost(context.Context, string) (hook.Hosts, error)
	}:
		return func(ctx context.Context, host string) ([]string, error) { return n.LookupHost(ctx, host) }
	}
	return nil
}

// lookup is one question to the name service. ips and err are set before done is closed.
type lookup struct {
	done  chan struct{}
	ended time.Time
	ips   []string
	err   error
}

// find gives the addresses of a host.
func (n *names) find(ctx context.Context, host string) ([]string, error) {
	l := n.start(host)
	if l == nil {
		return nil, ErrNotSent // the transport is closed
	}
	select {
	case <-l.done:
		if l.err == nil && len(l.ips) == 0 {
			return nil, &net.DNSError{Err: "no address", Name: host, IsNotFound: true}
		}
		return l.ips, l.err
	case <-ctx.Done():
		return nil, fmt.Errorf("the name service has not answered yet for %s: %w", host, ctx.Err())
	}
}

// start gives the look-up of a host that runs or was answered lately, or begins one.
func (n *names) start(host string) *lookup {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, l := range n.known {
		select {
		case <-l.done:
			if time.Since(l.ended) > lookupLasts {
				delete(n.known, name)
			}
		default:
		}
	}
	if l := n.known[host]; l != nil {
		return l
	}
	l := &lookup{done: make(chan struct{})}
	if !n.spawn(func() {
		ctx, cancel := context.WithTimeout(n.life, lookupTimeout)
		defer cancel()
		l.ips, l.err = n.ask(ctx, host)
		l.ended = time.Now()
		close(l.done)
	}) {
		return nil
	}
	if n.known == nil {
		n.known = make(map[string]*lookup)
	}
	n.known[host] = l
	return l
}

// forget has the next attempt ask again: nobody answered at the addresses that are known.
func (n *names) forget(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.known[host]; l != nil {
		select {
		case <-l.done:
			delete(n.known, host)
		default:
		}
	}
}

// named splits an address whose host is a name that the transport looks up. ok is false for all others, which the Network gets as they
// are.
func (n *names) named(addr string) (host, port string, ok bool) {
	host, port, err := net.SplitHostPort(addr)
	if n.ask == nil || err != nil || host == "" {
		return "", "", false
	}
	_, err = netip.ParseAddr(host)
	return host, port, err != nil
}

// Resolve asks anew which addresses addr stands for. That is addr itself if it has no name, or if the Network looks names up. It gives
// all of them or an error, since who founds a cell must have asked everybody.
func (t *Transport) Resolve(ctx context.Context, addr string) ([]string, error) {
	host, port, ok := t.names.named(addr)
	if !ok {
		return []string{addr}, nil
	}
	t.names.forget(host)
	ips, err := t.names.find(ctx, host)
	if err != nil {
		return nil, err
	}
	if ips = t.oneFamily(ips); len(ips) > resolveMost {
		return nil, fmt.Errorf("%s stands for %d addresses, at most %d can be members; give the members a name of their own, and let the other processes dial it", host, len(ips), resolveMost)
	}
	return joined(ips, port), nil
}

// oneFamily gives each machine once, if a name has as many IPv4 addresses as IPv6 ones: then each machine has both, and may listen at
// one. It gives those of the family at which this node listens, or that comes first. If the addresses were of different machines after
// all, half of them would be left out at most, and the rest would be too few to found a cell: Expect is more than half of all.
func (t *Transport) oneFamily(ips []string) []string {
	six := func(ip string) bool { return strings.Contains(ip, ":") }
	of := six(ips[0])
	if t.ln != nil {
		if at, err := netip.ParseAddrPort(t.ln.Addr().String()); err == nil && !at.Addr().IsUnspecified() {
			of = at.Addr().Is6()
		}
	}
	one := slices.DeleteFunc(slices.Clone(ips), func(ip string) bool { return six(ip) != of })
	if 2*len(one) != len(ips) {
		return ips
	}
	return one
}

func joined(ips []string, port string) []string {
	list := make([]string, len(ips))
	for i, ip := range ips {
		list[i] = net.JoinHostPort(ip, port)
	}
	return list
}

// turn has each dial begin with another address of a name. Whoever answered last may be there and of no use: a client whose member has
// lost the cell dials the name again to find another one. Addresses of the family that the resolver puts last stay last.
func (n *names) turn(ips []string) []string {
	same := 1
	for same < len(ips) && strings.Contains(ips[same], ":") == strings.Contains(ips[0], ":") {
		same++
	}
	first := int(n.dials.Add(1)-1) % same
	return slices.Concat(ips[first:same], ips[:first], ips[same:])
}

// dial connects to addr.
func (t *Transport) dial(ctx context.Context, addr string) (net.Conn, error) {
	return t.dialWith(ctx, addr, t.c.Network.Dial)
}

// dialWith looks up the name in addr, and connects with dial.
func (t *Transport) dialWith(ctx context.Context, addr string, dial func(context.Context, string) (net.Conn, error)) (net.Conn, error) {
	one := func(ctx context.Context, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, t.dialTimeout)
		defer cancel()
		return dial(ctx, addr)
	}
	host, port, ok := t.names.named(addr)
	if !ok {
		return one(ctx, addr)
	}
	ips, err := t.names.find(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	addrs := joined(t.names.turn(ips), port)
	conn, err := race(ctx, addrs[:min(len(addrs), dialAddrs)], one)
	if err != nil {
		t.names.forget(host)
	}
	return conn, err
}

// race dials each address 250 ms after the one before, or as soon as that has failed, and gives the first connection (RFC 8305).
func race(ctx context.Context, addrs []string, dial func(context.Context, string) (net.Conn, error)) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	running := 0
	defer func() { // cancel comes first, so that this takes no time
		cancel()
		for ; running > 0; running-- {
			if late := <-results; late.conn != nil {
				_ = late.conn.Close()
			}
		}
	}()
	next := time.NewTimer(dialStagger)
	defer next.Stop()
	start := func() {
		addr := addrs[0]
		addrs = addrs[1:]
		running++
		go func() {
			conn, err := dial(ctx, addr)
			results <- result{conn, err}
		}()
		if next.Reset(dialStagger); len(addrs) == 0 {
			next.Stop()
		}
	}
	start()
	var faults []error
	for {
		select {
		case <-next.C:
			start()
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn, nil
			}
			faults = append(faults, r.err)
			switch {
			case len(addrs) > 0:
				start()
			case running == 0:
				return nil, errors.Join(faults...)
			}
		}
	}
}

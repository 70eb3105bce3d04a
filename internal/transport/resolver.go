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

// Dialling a member by name can be slow. The first name server may be down, which costs 5 s on most
// systems, and the first address of a name may belong to a machine that is gone. So a lookup has
// its own timeout, continues when its caller gives up, and serves the next attempt. The addresses
// of a name are then dialled concurrently.

const (
	lookupTimeout = 30 * time.Second
	// lookupTTL is how long the result of a lookup is reused. It is short because machines come
	// back under other addresses.
	lookupTTL        = 5 * time.Second
	dialStagger      = 250 * time.Millisecond
	maxDialAddrs     = 16  // most addresses of one name that a dial tries
	maxResolvedAddrs = 128 // most addresses of one name that Resolve returns; founding asks each
)

// resolver looks up host names and caches the results. At most one lookup of a name runs at a time.
type resolver struct {
	ctx   context.Context
	tryGo func(func()) bool
	// lookupHost is nil if the Network looks up names itself.
	lookupHost func(ctx context.Context, host string) ([]string, error)
	dialCount  atomic.Uint32 // number of dials by name so far; see rotateAddrs

	mu      sync.Mutex
	lookups map[string]*lookup // running and recently finished lookups, by host
}

// lookupFuncOf returns the function that looks up names for a network. It returns nil if the
// network looks up names itself, as a Network of the program does.
func lookupFuncOf(n network) func(ctx context.Context, host string) ([]string, error) {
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

// lookup is one query to the name service. ips and err are set before done is closed.
type lookup struct {
	done       chan struct{}
	finishedAt time.Time
	ips        []string
	err        error
}

// resolve returns the IP addresses of a host.
func (n *resolver) resolve(ctx context.Context, host string) ([]string, error) {
	l := n.startLookup(host)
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
		return nil, fmt.Errorf("DNS has not responded yet for %s: %w", host, ctx.Err())
	}
}

// isSlow looks up the name in addr, and reports whether there is no answer within dialStagger.
func (n *resolver) isSlow(ctx context.Context, addr string) bool {
	host, _, ok := n.splitHostName(addr)
	if !ok {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, dialStagger)
	defer cancel()
	_, err := n.resolve(ctx, host)
	return errors.Is(err, context.DeadlineExceeded)
}

// startLookup returns the running or recently finished lookup of a host, or starts one. It returns
// nil if the transport is closed.
func (n *resolver) startLookup(host string) *lookup {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, l := range n.lookups {
		select {
		case <-l.done:
			if time.Since(l.finishedAt) > lookupTTL {
				delete(n.lookups, name)
			}
		default:
		}
	}
	if l := n.lookups[host]; l != nil {
		return l
	}
	l := &lookup{done: make(chan struct{})}
	if !n.tryGo(func() {
		ctx, cancel := context.WithTimeout(n.ctx, lookupTimeout)
		defer cancel()
		l.ips, l.err = n.lookupHost(ctx, host)
		l.finishedAt = time.Now()
		close(l.done)
	}) {
		return nil
	}
	if n.lookups == nil {
		n.lookups = make(map[string]*lookup)
	}
	n.lookups[host] = l
	return l
}

// forget drops the cached addresses of a host, so that the next attempt asks the name service
// again.
func (n *resolver) forget(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.lookups[host]; l != nil {
		select {
		case <-l.done:
			delete(n.lookups, host)
		default:
		}
	}
}

// splitHostName splits an address whose host is a name that the transport looks up. ok is false for
// all other addresses, which the Network gets unchanged.
func (n *resolver) splitHostName(addr string) (host, port string, ok bool) {
	host, port, err := net.SplitHostPort(addr)
	if n.lookupHost == nil || err != nil || host == "" {
		return "", "", false
	}
	_, err = netip.ParseAddr(host)
	return host, port, err != nil
}

// Resolve asks the name service anew for the addresses that addr stands for. It returns addr itself
// if addr has no name, or if the Network looks up names. It returns all addresses or an error,
// because the founder of a cell must have asked every node.
func (t *Transport) Resolve(ctx context.Context, addr string) ([]string, error) {
	host, port, ok := t.resolver.splitHostName(addr)
	if !ok {
		return []string{addr}, nil
	}
	t.resolver.forget(host)
	ips, err := t.resolver.resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	ips = t.keepOneIPFamily(ips)
	if len(ips) > maxResolvedAddrs {
		return nil, fmt.Errorf("%s resolves to %d addresses, but at most %d can be members; "+
			"give the members their own DNS name, and let the other processes use Dial", host, len(ips), maxResolvedAddrs)
	}
	return withPort(ips, port), nil
}

// keepOneIPFamily returns one address for each machine if a name has as many IPv4 addresses as IPv6
// addresses. Each machine then probably has both, and may listen at only one. It keeps the family
// at which this node listens, or else the family of the first address. If the addresses belong to
// different machines after all, half of them are left out. The rest are too few to found a cell,
// because Expect is more than half of all.
func (t *Transport) keepOneIPFamily(ips []string) []string {
	isIPv6 := func(ip string) bool { return strings.Contains(ip, ":") }
	keepIPv6 := isIPv6(ips[0])
	if t.listener != nil {
		if at, err := netip.ParseAddrPort(t.listener.Addr().String()); err == nil && !at.Addr().IsUnspecified() {
			keepIPv6 = at.Addr().Is6()
		}
	}
	kept := slices.DeleteFunc(slices.Clone(ips), func(ip string) bool { return isIPv6(ip) != keepIPv6 })
	if 2*len(kept) != len(ips) {
		return ips
	}
	return kept
}

func withPort(ips []string, port string) []string {
	list := make([]string, len(ips))
	for i, ip := range ips {
		list[i] = net.JoinHostPort(ip, port)
	}
	return list
}

// rotateAddrs makes each dial start with another address of a name. The member that answered last
// may be up but useless: a client whose member has lost the cell dials the name again to find
// another member. Addresses of the family that the name service puts last stay last.
func (n *resolver) rotateAddrs(ips []string) []string {
	same := 1
	for same < len(ips) && strings.Contains(ips[same], ":") == strings.Contains(ips[0], ":") {
		same++
	}
	first := int(n.dialCount.Add(1)-1) % same
	return slices.Concat(ips[first:same], ips[:first], ips[same:])
}

// dialFunc connects to an address.
type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// dial connects to addr.
func (t *Transport) dial(ctx context.Context, addr string) (net.Conn, error) {
	return t.dialWith(ctx, addr, t.cfg.Network.Dial)
}

// dialWith looks up the name in addr, and connects with dial.
func (t *Transport) dialWith(ctx context.Context, addr string, dial dialFunc) (net.Conn, error) {
	dialOne := func(ctx context.Context, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, t.dialTimeout)
		defer cancel()
		return dial(ctx, addr)
	}
	host, port, ok := t.resolver.splitHostName(addr)
	if !ok {
		return dialOne(ctx, addr)
	}
	ips, err := t.resolver.resolve(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	addrs := withPort(t.resolver.rotateAddrs(ips), port)
	conn, err := dialStaggered(ctx, addrs[:min(len(addrs), maxDialAddrs)], dialOne)
	if err != nil {
		t.resolver.forget(host)
	}
	return conn, err
}

// dialStaggered dials each address dialStagger after the one before, or as soon as that one has
// failed, and returns the first connection (RFC 8305).
func dialStaggered(ctx context.Context, addrs []string, dial dialFunc) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	running := 0
	defer func() { // cancel first, so that the remaining dials end at once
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
		next.Reset(dialStagger)
		if len(addrs) == 0 {
			next.Stop()
		}
	}
	start()
	var errs []error
	for {
		select {
		case <-next.C:
			start()
		case r := <-results:
			running--
			if r.err == nil {
				return r.conn, nil
			}
			errs = append(errs, r.err)
			switch {
			case len(addrs) > 0:
				start()
			case running == 0:
				return nil, errors.Join(errs...)
			}
		}
	}
}

package dns

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"
)

// DialFunc connects to an address.
type DialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// Dial looks up the name in addr, and connects with dial. It never uses a stale address.
func (n *Resolver) Dial(ctx context.Context, addr string, dial DialFunc) (net.Conn, error) {
	return n.dialWith(ctx, addr, dial, n.dialFresh)
}

// dialAnyFunc connects to one of the IP addresses of a host, or to one of the targets of an address file.
type dialAnyFunc func(ctx context.Context, found []string) (net.Conn, error)

// dialPolicy decides which addresses of a lookup are dialled. It is dialFresh or dialFreshOrStale.
type dialPolicy func(context.Context, *lookup, dialAnyFunc) (net.Conn, error)

// dialWith connects to an address file, a DNS name or a plain address.
func (n *Resolver) dialWith(ctx context.Context, addr string, dial DialFunc, policy dialPolicy) (net.Conn, error) {
	if n.isFile(addr) {
		n.forget(addr)
		dialTarget := func(ctx context.Context, target string) (net.Conn, error) {
			return n.dialWith(ctx, target, dial, policy)
		}
		return policy(ctx, n.startLookup(addr), func(ctx context.Context, targets []string) (net.Conn, error) {
			targets = pickTargets(targets)
			for _, target := range targets { // The next dial may need the other names while DNS is down.
				if host, _, ok := n.splitHostName(target); ok {
					n.startLookup(host)
				}
			}
			return DialStaggered(ctx, targets, dialTarget)
		})
	}
	host, port, ok := n.splitHostName(addr)
	if !ok {
		return dial(ctx, addr)
	}
	return policy(ctx, n.startLookup(host), func(ctx context.Context, ips []string) (net.Conn, error) {
		addrs := withPort(n.rotateAddrs(ips), port)
		return DialStaggered(ctx, addrs[:min(len(addrs), MaxDialAddrs)], dial)
	})
}

// dialFresh waits for a lookup, and dials the addresses that it has found.
func (n *Resolver) dialFresh(ctx context.Context, l *lookup, dialAny dialAnyFunc) (net.Conn, error) {
	ips, err := n.await(ctx, l)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	conn, err := dialAny(ctx, ips)
	if err != nil {
		n.forget(l.host)
	}
	return conn, err
}

// OtherAddrs returns up to MaxDialAddrs addresses of the name in addr, without the machine at which
// Dial has connected. It returns nil if addr has no name, or if the lookup fails.
func (n *Resolver) OtherAddrs(ctx context.Context, addr string, connected net.Addr) []string {
	if n.isFile(addr) {
		n.forget(addr)
		targets, _ := n.lookupIPs(ctx, addr)
		return slices.DeleteFunc(pickTargets(targets), func(a string) bool { return a == connected.String() })
	}
	host, port, ok := n.splitHostName(addr)
	if !ok {
		return nil
	}
	ips, err := n.lookupIPs(ctx, host)
	if err != nil {
		return nil
	}
	addrs := withPort(keepOneIPFamily(ips, connected), port)
	addrs = slices.DeleteFunc(addrs, func(a string) bool { return a == connected.String() })
	return addrs[:min(len(addrs), MaxDialAddrs)]
}

// rotateAddrs makes each dial start with another address of a name. The member that responded last
// may be up but useless: a client whose member has lost the cell dials the name again to find
// another member. The IP family of the name's first address stays first.
//
// The members may listen only on the other family. So its addresses rotate too, and at least one of
// them is among the first MaxDialAddrs.
func (n *Resolver) rotateAddrs(ips []string) []string {
	var preferred, others []string
	for _, ip := range ips { // The families can alternate, because a hosts file is not sorted.
		if strings.Contains(ip, ":") == strings.Contains(ips[0], ":") {
			preferred = append(preferred, ip)
		} else {
			others = append(others, ip)
		}
	}
	turn := n.dialCount.Add(1) - 1
	preferred = rotate(preferred, turn)
	if len(others) == 0 {
		return preferred
	}
	return append(preferred[:min(len(preferred), MaxDialAddrs-1)], rotate(others, turn)...)
}

// rotate returns a copy of ips that starts one address later with each turn.
func rotate(ips []string, turn uint32) []string {
	first := turn % uint32(len(ips))
	return slices.Concat(ips[first:], ips[:first])
}

// DialStaggered dials each address dialStagger after the one before, or as soon as that one has
// failed, and returns the first connection (RFC 8305). addrs must not be empty.
func DialStaggered(ctx context.Context, addrs []string, dial DialFunc) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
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

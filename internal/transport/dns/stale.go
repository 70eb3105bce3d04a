package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Processes that have not moved must reach each other while DNS is down, so the Resolver keeps the last
// addresses of each name (RFC 8767). Only other addresses replace them. "No such host" does not,
// because a deleted zone or a fallback name server says that of every name.
//
// Anybody may have such a stale address by now, and the name may list more machines. Why that does no harm:
//
//  1. Only Redial uses stale addresses. A probe asks who is behind a name, so it uses Dial. A node that
//     bootstraps or gives up a cell must know all replicas, so it uses Resolve.
//  2. A dial for a known server first asks who is at the stale address, and names that server to
//     nobody else (Transport.redialServer).
//  3. A remote client keeps a stream to a stale address only if that stream leads to the client's own
//     cell (memberLink.connectOnce). So the address never counts for a move to another cell.
//  4. A failure at a stale address is reported as the lookup's error, so a stranger's refusal does not
//     pass for a member's.

// Redial is like Dial, but dials the name's last addresses if the lookup fails or is slow. If it connects
// to one of those, stale is not nil, and the caller must check who responds. The caller must also retry
// after a failure, because Redial waits only for the first lookup of a name.
func (n *Resolver) Redial(ctx context.Context, addr string, dial DialFunc) (conn net.Conn, stale *Stale, err error) {
	conn, err = n.dialWith(ctx, addr, dial, n.dialFreshOrStale)
	for s, ok := conn.(*Stale); ok; s, ok = conn.(*Stale) { // A file and a name in it can both be stale.
		conn, stale = s.Conn, s
	}
	return conn, stale, err
}

// dialFreshOrStale gives a lookup dialStagger to find addresses, and then dials the stale ones. If those
// fail, it does not wait for the lookup, because a dropped query can outlast a lease.
func (n *Resolver) dialFreshOrStale(ctx context.Context, l *lookup, dialAny dialAnyFunc) (net.Conn, error) {
	if l == nil || !l.isRepeated {
		return n.dialFresh(ctx, l, dialAny)
	}
	soon, cancel := context.WithDeadline(ctx, l.startedAt.Add(dialStagger))
	defer cancel()
	_, err := n.await(soon, l)
	if !l.hasFound() && len(l.staleIPs) > 0 {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(l.found, cancel)() // An unreachable old address must not delay the new one.
		if isNotFound(err) {
			// Most likely the machine is gone, and the caller has other addresses to try.
			defer time.AfterFunc(dialStagger*time.Duration(len(l.staleIPs)), cancel).Stop()
		}
		if conn, dialErr := dialAny(ctx, l.staleIPs); dialErr == nil {
			return &Stale{Conn: conn, cause: lookupError{err, l}, isFile: n.isFile(l.host)}, nil
		}
	}
	if l.hasFound() {
		return n.dialFresh(ctx, l, dialAny)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: lookupError{err, l}}
}

// Stale is a connection to a stale address.
type Stale struct {
	net.Conn
	cause  lookupError
	isFile bool
}

// Explain turns an error at the stale address into the lookup's error. After a stranger's refusal, a node
// would otherwise ask for no relay, and a client would blame its secret.
func (s *Stale) Explain(err error) error {
	return fmt.Errorf("%w; at its last address: %v", s.cause, err)
}

// AfterMove calls f if the name's lookup was only slow, and then finds only other addresses. A frozen
// process or an old cell may still be at the stale address. f must not block.
func (s *Stale) AfterMove(f func()) {
	l := s.cause.lookup
	ip, _, _ := net.SplitHostPort(s.RemoteAddr().String())
	context.AfterFunc(l.found, func() {
		if !s.isFile && !slices.Contains(l.ips, ip) {
			f()
		}
	})
}

// lookupError is why Redial had no fresh addresses. The lookup may still be running.
type lookupError struct {
	error
	lookup *lookup
}

func (e lookupError) Unwrap() error { return e.error }

// LateResponse takes an error of Redial or Explain, and returns a channel that is closed if the lookup finds
// addresses after all. The caller should then retry at once. For other errors it returns nil.
func LateResponse(err error) <-chan struct{} {
	var e lookupError
	if !errors.As(err, &e) {
		return nil
	}
	return e.lookup.found.Done()
}

func isNotFound(err error) bool {
	var name *net.DNSError
	return errors.As(err, &name) && name.IsNotFound
}

// Refresh looks up the names in addrs, so that Redial knows their addresses. It returns an error if
// a name has only stale addresses. "No such host" is no error while other names work, because a member
// that is down or was replaced often has no name.
func (n *Resolver) Refresh(ctx context.Context, addrs []string) error {
	errs := make([]error, len(addrs))
	var someNameWorks atomic.Bool
	var wg sync.WaitGroup
	for i, addr := range addrs {
		host, _, ok := n.splitHostName(addr)
		if n.isFile(addr) {
			host = addr
		} else if !ok {
			continue
		}
		wg.Go(func() {
			l := n.startLookup(host)
			switch targets, err := n.await(ctx, l); {
			case err == nil && n.isFile(host):
				errs[i] = n.Refresh(ctx, targets)
			case err == nil:
				someNameWorks.Store(true)
			case l != nil && len(l.staleIPs) > 0:
				errs[i] = err
			}
		})
	}
	wg.Wait()
	if someNameWorks.Load() {
		errs = slices.DeleteFunc(errs, isNotFound)
	}
	return cmp.Or(errs...)
}

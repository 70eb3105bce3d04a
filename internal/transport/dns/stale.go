package dns

import (
	"cmp"
	"context"
	"errors"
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
// Anybody may have such a stale address by now. So only Redial uses it, for callers that know whom they
// expect. Whoever asks who is behind a name, as for a bootstrap, uses Dial or Resolve.

// Redial is like Dial, but dials the name's last addresses if the lookup fails or is slow. If it connects
// to one of those, stale is the lookup's error, and the caller must check who responds. The caller also
// retries after a failure, because Redial waits only for the first lookup of a name.
func (n *Resolver) Redial(ctx context.Context, addr string, dial DialFunc) (conn net.Conn, stale, err error) {
	conn, err = n.dial(ctx, addr, dial, true)
	for c, ok := conn.(staleConn); ok; c, ok = conn.(staleConn) { // A file and a name in it can both be stale.
		conn, stale = c.Conn, c.lookupErr
	}
	return conn, stale, err
}

// staleConn is a connection to a stale address.
type staleConn struct {
	net.Conn
	lookupErr error
}

// dialStale dials the addresses from before l, unless l finds addresses first. It then returns neither
// a connection nor an error. A failure at a stale address says nothing, so the error is the lookup's.
func (n *Resolver) dialStale(
	ctx context.Context, l *lookup, dialAny func(context.Context, []string) (net.Conn, error),
) (net.Conn, error) {
	soon, cancel := context.WithDeadline(ctx, l.startedAt.Add(dialStagger))
	defer cancel()
	_, lookupErr := n.await(soon, l)
	if l.found.Err() == nil && len(l.staleIPs) > 0 {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(l.found, cancel)() // A silent old address must not delay the new one.
		if isNotFound(lookupErr) {
			// Most likely the machine is gone, and the caller has other addresses to try.
			defer time.AfterFunc(dialStagger*time.Duration(len(l.staleIPs)), cancel).Stop()
		}
		if conn, err := dialAny(ctx, l.staleIPs); err == nil {
			return staleConn{conn, lookupErr}, nil
		}
	}
	if l.found.Err() != nil {
		return nil, nil
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: lookupErr}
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

package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/witness"
)

// refreshInterval is the longest pause between two lookups of a name that a failover may need.
const refreshInterval = time.Minute

// Redial is one attempt to connect that may use a stale address. dns/stale.go has the rule.
type Redial struct {
	t     *Transport
	Stale error       // the lookup's error, if the attempt has connected to a stale address
	Moved atomic.Bool // closeIfMoved has closed the connection
}

// NewRedial returns an attempt whose caller must check who responds.
func (t *Transport) NewRedial() *Redial { return &Redial{t: t} }

func (r *Redial) dial(ctx context.Context, addr string) (conn net.Conn, err error) {
	conn, r.Stale, err = r.t.resolver.Redial(ctx, addr, r.t.withDialTimeout(r.t.cfg.Network.Dial))
	if r.Stale != nil {
		r.t.TryGo(func() { r.closeIfMoved(conn, addr) })
	}
	return conn, err
}

// closeIfMoved closes a connection to a stale address if the slow lookup then finds only other addresses.
// A frozen process or an old cell may still be there. Lifelines must not use it: only their holder may close them.
func (r *Redial) closeIfMoved(conn net.Conn, addr string) {
	if now := r.t.ResolveBothFamilies(r.t.ctx, addr); len(now) > 0 && !slices.Contains(now, conn.RemoteAddr().String()) {
		r.Moved.Store(true)
		_ = conn.Close()
	}
}

// DialClient is like [Transport.DialClient].
func (r *Redial) DialClient(ctx context.Context, addr string, race *HandshakeRace, onPush func(byte, []byte)) (*Stream, error) {
	return r.t.dialClientWith(ctx, r.dial, addr, race, onPush)
}

// Explain turns an error at a stale address into the lookup's error. A stranger's refusal must not pass
// for the member's: a node would ask for no relay, and a client would blame its secret.
func (r *Redial) Explain(err error) error {
	if err == nil || r.Stale == nil || errors.Is(err, ErrLostRace) {
		return err
	}
	return fmt.Errorf("%w; at its last address: %v", r.Stale, err)
}

// RefreshNames keeps looking up the names in addrs, until Close. It warns if they keep failing, because
// stale addresses hide that until the next restart.
func (t *Transport) RefreshNames(addrs func() []string) {
	if lookupFuncOf(t.cfg.Network) == nil {
		return
	}
	t.TryGo(func() {
		var warning notice.Condition
		for workedAt := time.Now(); ; {
			select {
			case <-time.After(pace.Jitter(refreshInterval)):
			case <-t.peersChanged:
			case <-t.ctx.Done():
				return
			}
			err := t.resolver.Refresh(t.ctx, addrs())
			if lasted := time.Since(workedAt); err == nil || t.ctx.Err() != nil {
				workedAt = time.Now()
				warning.Ends()
			} else if lasted > 2*refreshInterval && warning.Lasts(time.Now(), lasted) {
				t.cfg.Logger.Warn("lookups fail", "error", err,
					"cure", "fix DNS or the address file before you restart a process, which forgets the last addresses")
			}
		}
	})
}

// failoverAddrs returns the addresses that this node may dial after the Raft leader has died. Followers
// do not dial each other before that, and the name server may die with the Raft leader.
func (t *Transport) failoverAddrs() (addrs []string) {
	mayLead := t.isVoter()
	for _, s := range t.latestServers() {
		if (mayLead || s.Suffrage == raft.Voter) && s.ID != t.Server() && !witness.Is(s.ID) {
			addrs = append(addrs, t.cfg.Membership.Addresses(s.ID, s.Address)...)
		}
	}
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

package celltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// clientUplink connects remote clients to the cell. A failure closes their connections.
type clientUplink struct {
	chubby.Network
	// During a failure, a dial hangs until it is cancelled, instead of failing immediately.
	dropsDials bool

	mu     sync.Mutex
	failed bool
	conns  []net.Conn
}

func (u *clientUplink) Dial(ctx context.Context, addr string) (net.Conn, error) {
	u.mu.Lock()
	failed := u.failed
	u.mu.Unlock()
	if failed {
		if u.dropsDials {
			<-ctx.Done()
		}
		return nil, errors.New("the uplink has failed")
	}
	conn, err := u.Network.Dial(ctx, addr)
	if err == nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.conns = append(u.conns, conn)
	}
	return conn, err
}

func (u *clientUplink) setFailed(failed bool) {
	u.mu.Lock()
	conns := u.conns
	u.failed, u.conns = failed, nil
	u.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
	}
}

// lockWithShortLeases creates n remote clients that each take a lock. The clients start at
// different times, so that their lease renewals are spread out. uplink may be nil.
func lockWithShortLeases(t *testing.T, cell *chubbytest.Cell, n int, lease time.Duration, uplink *clientUplink) (locks []*chubby.Lock) {
	t.Helper()
	for i := range n {
		client := cell.DialWith(func(o *chubby.DialOptions) {
			o.SessionLease = lease
			if uplink != nil {
				if i == 0 {
					uplink.Network = o.Network
				}
				o.Network = uplink
			}
		})
		locks = append(locks, mustLock(t, client, fmt.Sprint("/job", i)))
		time.Sleep(lease / 3 / time.Duration(n))
	}
	return locks
}

func wantLocksKept(t *testing.T, locks []*chubby.Lock) {
	t.Helper()
	for i, lock := range locks {
		if lock.Context().Err() != nil {
			t.Errorf("holder %d of %d has lost its lock", i, len(locks))
		}
	}
}

// Clients with 2 s leases still hold their locks after a 4.5 s network outage that takes down the
// whole cell.
func TestShortLeaseHolderReconnectsInTime(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	// One member stays unusable after the outage. A client that spent too long trying that member
	// would miss the time to renew its lease.
	for _, tc := range []struct {
		name       string
		dropsDials bool
		disable    func(cell *chubbytest.Cell, member int)
	}{
		{"member unreachable", false, (*chubbytest.Cell).CutClients},
		{"member frozen", false, (*chubbytest.Cell).Pause},
		{"member without leader", false, func(*chubbytest.Cell, int) {}},
		{"member frozen and dials dropped", true, (*chubbytest.Cell).Pause},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				uplink := &clientUplink{dropsDials: tc.dropsDials}
				locks := lockWithShortLeases(t, cell, 6, 2*time.Second, uplink)
				member := (cell.Index(cell.Leader()) + 1) % 3
				cell.Partition([]int{0}, []int{1}, []int{2})
				uplink.setFailed(true)
				time.Sleep(4500 * time.Millisecond)
				cell.Partition([]int{member})
				tc.disable(cell, member)
				uplink.setFailed(false)
				time.Sleep(6 * time.Second)
				wantLocksKept(t, locks)
				cell.Heal()
				cell.Resume(member)
			}, withoutLog)
		})
	}
}

// Clients with 1 s leases keep their locks through a series of outages that are too short to depose
// the Raft leader.
func TestShortLeasesSurviveRepeatedOutages(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		locks := lockWithShortLeases(t, cell, 4, time.Second, nil)
		for range 6 {
			// Provoke a slow response, after which the Raft leader waits longer for its quorum before it
			// steps down.
			follower := (cell.Index(cell.Leader()) + 1) % 3
			cell.Stall(follower)
			time.Sleep(600 * time.Millisecond)
			cell.Resume(follower)
			time.Sleep(600 * time.Millisecond)
			cell.Partition([]int{0}, []int{1}, []int{2})
			cutAllClients(cell)
			time.Sleep(1300 * time.Millisecond)
			cell.Heal()
			time.Sleep(600 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		wantLocksKept(t, locks)
	}, withoutLog)
}

// With the lease of 5 s that tuning.md recommends, a holder on a follower works on when its link to
// the Raft leader is cut, at any time between two renewals.
func TestRecommendedShortLeaseOutlastsCutLink(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	const lease, phases = 5 * time.Second, 5
	for phase := range time.Duration(phases) {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			leader := cell.Index(cell.Leader())
			follower := (leader + 1) % 3
			held := mustLock(t, cell.Node(follower).Client, "/job").Context()
			time.Sleep(lease + phase*lease/3/phases)
			cell.Cut(leader, follower)
			cell.Cut(follower, leader)
			time.Sleep(2 * lease)
			if err := context.Cause(held); err != nil {
				t.Errorf("phase %d: %v", phase, err)
			}
		}, withoutLog, func(o *chubby.Options) { o.SessionLease = lease })
	}
}

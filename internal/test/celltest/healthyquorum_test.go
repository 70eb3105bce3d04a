package celltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/base/clock"
)

// These tests check that no single connection, and no memory of an earlier failure, keeps a remote
// client from a healthy quorum.

// dialRoute is a Network that only dials.
type dialRoute func(ctx context.Context, addr string) (net.Conn, error)

func (r dialRoute) Dial(ctx context.Context, addr string) (net.Conn, error) { return r(ctx, addr) }

func (dialRoute) Listen(context.Context, string) (net.Listener, error) {
	return nil, errors.ErrUnsupported
}

// routeTo returns a route that leads to one member, whichever address is dialled.
func routeTo(cell *chubbytest.Cell, member int) dialRoute {
	dial := cell.Transport(chubbytest.Outside).DialContext
	return func(ctx context.Context, _ string) (net.Conn, error) {
		return dial(ctx, "tcp", fmt.Sprintf("n%d:1", member))
	}
}

// dialThroughBalancer returns a client whose only address is a load balancer. The load balancer
// uses the routes in order, and then stays with the last.
func dialThroughBalancer(cell *chubbytest.Cell, lease time.Duration, routes ...dialRoute) *chubby.Client {
	var dials atomic.Int64
	return cell.DialWith(func(o *chubby.DialOptions) {
		o.Addrs, o.SessionLease = []string{"cell:1"}, lease
		o.Network = dialRoute(func(ctx context.Context, addr string) (net.Conn, error) {
			return routes[min(int(dials.Add(1)), len(routes))-1](ctx, addr)
		})
	})
}

func twoFollowers(cell *chubbytest.Cell) (first, second int) {
	leader := cell.Index(cell.Leader())
	return (leader + 1) % 3, (leader + 2) % 3
}

func wantUninterrupted(t *testing.T, held ...context.Context) {
	t.Helper()
	for i, ctx := range held {
		if ctx.Err() != nil {
			t.Errorf("holder %d had to stop: %v", i, context.Cause(ctx))
		}
	}
}

// A holder keeps its lock, and Dial returns, although a load balancer picks a frozen member again
// and again.
func TestOneAddressLeadsPastFrozenMember(t *testing.T) {
	t.Parallel()
	for _, lease := range []time.Duration{2 * time.Second, 12 * time.Second} {
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			first, second := twoFollowers(cell)
			frozen, healthy := routeTo(cell, first), routeTo(cell, second)
			client := dialThroughBalancer(cell, lease, frozen, frozen, frozen, frozen, frozen, frozen, healthy)
			held := mustLock(t, client, "/job").Context()
			cell.Stall(first)
			defer cell.Resume(first)
			began := time.Now()
			dialThroughBalancer(cell, lease, frozen, healthy)
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("Dial took %v, want at most 2s", took)
			}
			time.Sleep(lease)
			wantUninterrupted(t, held)
		}, withoutLog)
	}
}

// A holder keeps its lock although its only address leads to an older cell twice.
func TestOneAddressLeadsPastOlderCell(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*chubbytest.Cell, int){
		"member crashes": (*chubbytest.Cell).Crash,
		"member freezes": (*chubbytest.Cell).Stall,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 1, func(t *testing.T, older *chubbytest.Cell) {
				older.Leader()
				time.Sleep(time.Second)
				cell := chubbytest.NewCell(t, 3, withoutLog)
				first, second := twoFollowers(cell)
				stray := routeTo(older, 0)
				client := dialThroughBalancer(cell, 3*time.Second, routeTo(cell, first), stray, stray, routeTo(cell, second))
				held := mustLock(t, client, "/job").Context()
				fail(cell, first)
				time.Sleep(4 * time.Second)
				wantUninterrupted(t, held)
			}, withoutLog)
		})
	}
}

// A holder with one address finds the quorum that forms without its member after a long outage.
func TestOneAddressFindsQuorumAfterLongOutage(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Node(0), "/key", "") // Member 0 must accept the first connection.
		lock := mustLock(t, dialThroughBalancer(cell, 3*time.Second, routeTo(cell, 0), routeTo(cell, 1)), "/job")
		cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(30 * time.Second)
		cell.Partition([]int{0})
		defer cell.Heal()
		time.Sleep(10 * time.Second)
		wantLocksKept(t, []*chubby.Lock{lock})
	}, withoutLog)
}

// A holder keeps its lock through a rolling restart, although a dial takes more than half its lease.
func TestSlowDialsSurviveRollingRestart(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.DialWith(func(o *chubby.DialOptions) {
			direct := o.Network
			o.SessionLease = 2 * time.Second
			o.Network = dialRoute(func(ctx context.Context, addr string) (net.Conn, error) {
				select {
				case <-time.After(1100 * time.Millisecond):
					return direct.Dial(ctx, addr)
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			})
		})
		lock := mustLock(t, client, "/job")
		for i := range 3 {
			cell.Restart(i)
			time.Sleep(5 * time.Second)
		}
		wantLocksKept(t, []*chubby.Lock{lock})
	}, withoutLog)
}

// Holders with short leases pass over a frozen member, although KeepAlives failed at all members in
// an earlier outage.
func TestEarlierOutageDoesNotBindKeepAlivesToFrozenMember(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Delay(time.Millisecond, 3*time.Millisecond) // spreads the clients over the members
		clients := make([]*chubby.Client, 8)
		for i := range clients {
			clients[i] = cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = time.Second })
			mustLock(t, clients[i], fmt.Sprint("/before", i))
		}
		cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(6 * time.Second)
		cell.Heal()
		time.Sleep(10 * time.Second)
		var held []context.Context
		for i, client := range clients {
			held = append(held, mustLock(t, client, fmt.Sprint("/after", i)).Context())
		}
		first, second := twoFollowers(cell)
		for _, follower := range []int{first, second} {
			cell.Stall(follower)
			time.Sleep(2 * time.Second)
			cell.Resume(follower)
			time.Sleep(2 * time.Second)
		}
		wantUninterrupted(t, held...)
	}, withoutLog)
}

// A client renews a session in time, although opening the session has used up most of its lease.
func TestSlowlyOpenedSessionIsRenewedInTime(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		client := cell.Dial()
		mustLock(t, client, "/default") // The next KeepAlive of this session is seconds away.
		time.Sleep(300 * time.Millisecond)
		for i := range 3 {
			cell.StallDisk(i)
			time.AfterFunc(700*time.Millisecond, func() { cell.Resume(i) })
		}
		session, err := client.NewSession(t.Context(), chubby.SessionOptions{Lease: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		active := session.Context()
		time.Sleep(2 * time.Second)
		wantUninterrupted(t, active)
	}, withoutLog)
}

// suspendableMachine is the Network and the clock of a remote client. A suspend advances only Boot.
type suspendableMachine struct {
	chubby.Network
	clock.Clock
	suspended atomic.Int64
}

func (m *suspendableMachine) Boot() time.Duration {
	return m.Clock.Boot() + time.Duration(m.suspended.Load())
}

// A holder that takes a lock with MaxHold right after a suspend stops before the next holder begins.
func TestMaxHoldEndsInTimeAfterSuspend(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		machine := &suspendableMachine{Clock: clock.Time()}
		client := cell.DialWith(func(o *chubby.DialOptions) { machine.Network, o.Network = o.Network, machine })
		if _, err := client.Set(t.Context(), "/key", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(300 * time.Millisecond)
		machine.suspended.Add(int64(5 * time.Second))
		done := mustLock(t, client, "/job", chubby.MaxHold(500*time.Millisecond)).Context().Done()
		time.Sleep(100 * time.Millisecond)
		cell.CutClients(0)
		defer cell.Heal()
		mustLock(t, cell.Node(0).Client, "/job")
		select {
		case <-done:
		default:
			t.Error("two processes hold the lock")
		}
	}, withoutLog)
}

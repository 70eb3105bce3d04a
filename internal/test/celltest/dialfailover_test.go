package celltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// When a follower stays connected to the Raft leader but falls behind because its disk stalls, a
// remote client moves its reads and watches from that follower to another member.
func TestClientLeavesMemberThatIsBehind(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		c := cell.Dial()
		homeAt(t, cell, c, home)
		told := make(chan string, 16)
		go func() {
			for e, err := range c.Watch(t.Context(), "/w", chubby.WatchOptions{}) {
				if err == nil && e.Kind == chubby.EventModified {
					told <- string(e.Entry.Data)
				}
			}
		}()
		mustSet(t, cell.Node(lead), "/w", "first")
		time.Sleep(time.Second)
		cell.StallDisk(home)
		defer cell.Resume(home)
		mustSet(t, cell.Node(lead), "/w", "second")
		began := time.Now()
		if e, err := c.Get(within(t, time.Minute), "/w"); err != nil || string(e.Data) != "second" {
			t.Errorf("Get = %q, %v", e.Data, err)
		}
		wantBetween(t, "answered", time.Since(began), 0, 6*time.Second)
		select {
		case <-told:
		case <-time.After(time.Minute):
			t.Error("the watch stays where nothing comes any more")
		}
	})
}

// A client that waits for a lock gets the lock within 10 s of its release, even if the client is
// connected to a node whose disk hangs.
func TestWaitingLockIsGrantedWhenMemberIsBehind(t *testing.T) {
	t.Parallel()
	// The node with the stalled disk falls behind, so the client must learn of the grant from
	// another node.
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		held := mustLock(t, cell.Node(lead), "/l")
		c := cell.Dial()
		homeAt(t, cell, c, home)
		locked := make(chan error, 1)
		go func() {
			_, err := c.Lock(t.Context(), "/l")
			locked <- err
		}()
		time.Sleep(time.Second) // let the client join the lock's queue
		cell.StallDisk(home)
		defer cell.Resume(home)
		mustUnlock(t, held)
		began := time.Now()
		select {
		case err := <-locked:
			if err != nil {
				t.Error(err)
			}
			wantBetween(t, "locked", time.Since(began), 0, 10*time.Second)
		case <-time.After(time.Minute):
			t.Error("the lock is the client's, which does not hear of it")
		}
	})
}

// homeAt makes a remote client use the member with the index home.
func homeAt(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, home int) {
	t.Helper()
	for _, i := range others(len(cell.Nodes()), home) {
		cell.CutClients(i)
	}
	mustSetClient(t, c, "/home")
	cell.Heal()
}

// A remote client that only watches keys switches to another member within seconds when the member
// that serves it falls behind the Raft leader.
func TestWatchLeavesMemberThatIsBehind(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		c := cell.Dial()
		told := make(chan string, 64)
		go func() {
			for e, err := range c.Watch(t.Context(), "/w", chubby.WatchOptions{}) {
				if err == nil {
					told <- string(e.Entry.Data)
				}
			}
		}()
		// hears waits until the watch reports value, and returns how long that took.
		hears := func(value string) time.Duration {
			t.Helper()
			began := time.Now()
			for over := time.After(time.Minute); ; {
				select {
				case s := <-told:
					if s == value {
						return time.Since(began)
					}
				case <-over:
					t.Fatalf("nobody tells of %q", value)
				}
			}
		}
		for i := range 2 {
			homeAt(t, cell, c, home)
			time.Sleep(time.Second)
			before, after := fmt.Sprint("before ", i), fmt.Sprint("after ", i)
			mustSet(t, cell.Node(lead), "/w", before)
			hears(before)
			cell.StallDisk(home)
			mustSet(t, cell.Node(lead), "/w", after)
			wantBetween(t, "told", hears(after), 0, 8*time.Second)
			cell.Resume(home)
			wantGet(t, cell.Node(home), "/w", after)
		}
	})
}

// dialCount is a network that counts successful dials.
type dialCount struct {
	chubby.Network
	made *atomic.Int64
	last *atomic.Value // if not nil, receives the address of the latest successful dial
}

func (d dialCount) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := d.Network.Dial(ctx, addr)
	if err == nil {
		d.made.Add(1)
		if d.last != nil {
			d.last.Store(addr)
		}
	}
	return c, err
}

// To avoid flooding a cell that has just restarted, each client reconnects to only one node at
// first.
func TestClientsReconnectToOneMemberFirst(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const clients = 20
		var made atomic.Int64
		var list []*chubby.Client
		for range clients {
			c := cell.DialWith(func(o *chubby.DialOptions) { o.Network = dialCount{o.Network, &made, nil} })
			if _, err := c.Set(within(t, time.Minute), "/x", nil); err != nil {
				t.Fatal(err)
			}
			list = append(list, c)
		}
		for i := range 3 {
			cell.Crash(i)
		}
		made.Store(0)
		time.Sleep(time.Second)
		for i := range 3 {
			cell.Restart(i)
		}
		var calls sync.WaitGroup
		for _, c := range list {
			calls.Go(func() {
				if _, err := c.Get(within(t, time.Minute), "/x"); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
		// Clients must not dial more members yet, because in a large fleet other clients may still
		// be waiting for their first connection.
		time.Sleep(7 * time.Second)
		if n := made.Load(); n > clients*5/4 {
			t.Errorf("%d clients have made %d connections to work again", clients, n)
		}
		time.Sleep(time.Minute)
		if n := made.Load(); n < 3*clients {
			t.Errorf("%d clients have %d connections in the end", clients, n)
		}
	})
}

// When the only node that a client is connected to freezes, the client connects to another node in
// time to keep its lock.
func TestClientRedialsWhenItsOnlyMemberFreezes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		const clients = 20
		var made [clients]atomic.Int64
		var last [clients]atomic.Value
		var list [clients]*chubby.Client
		var locks [clients]*chubby.Lock
		var addrs []string
		for i := range list {
			list[i] = cell.DialWith(func(o *chubby.DialOptions) { o.Network, addrs = dialCount{o.Network, &made[i], &last[i]}, o.Addrs })
			var err error
			if locks[i], err = list[i].Lock(within(t, time.Minute), fmt.Sprint("/lock", i)); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 3 {
			cell.Crash(i)
		}
		time.Sleep(time.Second)
		for i := range made {
			made[i].Store(0)
		}
		for i := range 3 {
			cell.Restart(i)
		}
		for _, c := range list {
			if _, err := c.Set(within(t, time.Minute), "/x", nil); err != nil {
				t.Fatal(err)
			}
		}
		home := last[0].Load()
		silent := slices.Index(addrs, home.(string))
		cell.Pause(silent)
		defer cell.Resume(silent)
		// A client sends a KeepAlive within 4 s and waits up to 4 s for the response. It then
		// checks the connection, which takes another second.
		time.Sleep(10 * time.Second)
		for i := range list {
			if n := made[i].Load(); last[i].Load() == home && n < 2 {
				t.Errorf("client %d has had %d connections", i, n)
			}
		}
		time.Sleep(5 * time.Second) // in total, the member is frozen for longer than a lease
		for i, l := range locks {
			if l.Context().Err() != nil {
				t.Errorf("client %d has lost its lock", i)
			}
		}
	})
}

// When a remote client fails over to an overloaded member, its pending Lock, Watch and
// ObserveLeader calls keep waiting, and get their results once the overload is over.
func TestLockAndWatchSurviveOverloadedMember(t *testing.T) {
	t.Parallel()
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n := cell.Node(0)
		held, err := n.Lock(t.Context(), "/l")
		if err != nil {
			t.Fatal(err)
		}
		var a, b *front
		c := cell.DialWith(func(o *chubby.DialOptions) {
			net, node := o.Network.(*memnet.Host), o.Addrs[0]
			a, b = newFront(t, net.At("a"), node), newFront(t, net.At("b"), node)
			b.away.Store(true)
			o.Addrs = []string{a.Addr(), b.Addr()}
			o.MaxRetries = 3
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		locked := make(chan error, 1)
		go func() {
			_, err := c.Lock(ctx, "/l")
			locked <- err
		}()
		watched, led := make(chan string, 16), make(chan string, 16)
		go func() {
			for e, err := range c.Watch(ctx, "/w", chubby.WatchOptions{}) {
				if err != nil && ctx.Err() == nil {
					t.Errorf("Watch ended: %v", err)
				}
				watched <- string(e.Entry.Data)
			}
		}()
		go func() {
			for info, err := range c.ObserveLeader(ctx, "/e") {
				if err != nil && ctx.Err() == nil {
					t.Errorf("ObserveLeader ended: %v", err)
				}
				led <- string(info.Value)
			}
		}()
		time.Sleep(time.Second)
		<-led // the first event reports that there is no leader

		b.busy.Store(true)
		a.away.Store(true)
		b.away.Store(false)
		// This Get makes the client notice that a has lost the Raft leader, and move to b.
		if _, err := c.Get(within(t, time.Minute), "/l"); !errors.Is(err, chubby.ErrOverloaded) {
			t.Errorf("Get at a busy member: %v", err)
		}
		time.Sleep(20 * time.Second)
		mustSet(t, n, "/w", "meanwhile")
		if _, err := n.Campaign(ctx, "/e", []byte("n0")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Second)
		b.busy.Store(false)

		if err := held.Unlock(ctx); err != nil {
			t.Error(err)
		}
		if err := <-locked; err != nil {
			t.Errorf("Lock: %v", err)
		}
		if v := <-watched; v != "meanwhile" {
			t.Errorf("Watch told of %q", v)
		}
		if v := <-led; v != "n0" {
			t.Errorf("ObserveLeader told of %q", v)
		}
	})
}

// A client loses no acknowledged write when an overloaded node refuses the client's attempt to
// reconnect.
func TestRefusedReconnectLosesNoWrite(t *testing.T) {
	t.Parallel()
	// The cell recognizes retries by their sequence number. If the client reused a number, the cell
	// would acknowledge the new write without executing it.
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		var a, b *front
		c := cell.DialWith(func(o *chubby.DialOptions) {
			net, node := o.Network.(*memnet.Host), o.Addrs[0]
			a, b = newFront(t, net.At("a"), node), newFront(t, net.At("b"), node)
			b.away.Store(true)
			o.Addrs = []string{a.Addr(), b.Addr()}
		})
		n, ctx := cell.Node(0), t.Context()
		l, err := c.Lock(ctx, "/l")
		if err != nil {
			t.Fatal(err)
		}
		a.late.Store(true)
		unlocked := make(chan error, 1)
		// Keep a call pending that is older than the write, so that the client could reuse the
		// write's sequence number.
		go func() { unlocked <- l.Unlock(ctx) }()
		time.Sleep(10 * time.Millisecond)
		written := make(chan error, 2)
		go func() {
			for _, v := range []string{"1", "2"} {
				_, err := c.Set(ctx, "/k", []byte(v))
				written <- err
			}
		}()
		time.Sleep(10 * time.Millisecond)
		wantGet(t, n, "/k", "1")
		move := func(from, to *front) {
			t.Helper()
			from.away.Store(true)
			to.away.Store(false)
			// This Get makes the client notice that from has lost the Raft leader, and switch
			// members.
			if _, err := c.Get(within(t, time.Minute), "/k"); err != nil {
				t.Fatal(err)
			}
		}
		move(a, b)
		a.late.Store(false)
		a.full.Store(true)
		move(b, a)
		if err := <-written; err != nil && !errors.Is(err, chubby.ErrUncertain) {
			t.Errorf("the write that the cell has executed: %v", err)
		}
		if err := <-written; err != nil {
			t.Errorf("the next write: %v", err)
		} else if e, err := n.Get(ctx, "/k"); err != nil || string(e.Data) != "2" {
			t.Errorf("the next write was acknowledged, and the cell has %q, %v", e.Data, err)
		}
		if err := <-unlocked; err != nil {
			t.Error(err)
		}
	})
}

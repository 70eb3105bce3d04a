package celltest

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Remote watches that end together while uploads fill their client's buffer also end on the member.
func TestBusyClientEndsItsWatches(t *testing.T) {
	t.Parallel()
	watches := 100
	if slow.Enabled() && !testing.Short() {
		watches = 2000 // more than the urgent calls that a client may have running
	}
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		n, c := cell.Leader(), cell.Dial()
		mustSetClient(t, c, "/key")
		watching, cancel := context.WithCancel(t.Context())
		defer cancel()
		var wg sync.WaitGroup
		for i := range watches {
			path := "/changed" // These watches end in the loop's body, and the others in a poll.
			if i%10 == 0 {
				path = "/unchanged"
			}
			events := c.Watch(watching, path, chubby.WatchOptions{})
			wg.Go(func() {
				for range events {
					<-watching.Done()
				}
			})
		}
		mustSet(t, n, "/changed", "")
		time.Sleep(time.Second)
		if got := n.Status().Watchers; got != watches {
			t.Fatalf("the member has %d watches, want %d", got, watches)
		}
		cell.Delay(time.Millisecond, time.Millisecond)
		for range 16 {
			wg.Go(func() {
				if _, err := c.Set(t.Context(), "/key", make([]byte, 200<<10)); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		cancel()
		wg.Wait()
		time.Sleep(2 * time.Second)
		if got := n.Status().Watchers; got != 0 {
			t.Errorf("the member still has %d of %d watches", got, watches)
		}
	})
}

// redialCounter counts the connections that a client opens.
type redialCounter struct {
	chubby.Network
	dials atomic.Int32
}

func (n *redialCounter) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.dials.Add(1)
	return n.Network.Dial(ctx, addr)
}

// A lock's events do not disconnect a client whose many short responses fill the member's buffer.
func TestBusyClientKeepsConnectionAtGrant(t *testing.T) {
	t.Parallel()
	slow.SkipUnlessEnabled(t)
	inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
		mustSet(t, cell.Leader(), "/key", strings.Repeat("x", 3500))
		var network redialCounter
		c := cell.DialWith(func(o *chubby.DialOptions) { network.Network, o.Network = o.Network, &network })
		mustUnlock(t, mustLock(t, c, "/job"))
		cell.Delay(20*time.Millisecond, 20*time.Millisecond)
		before := network.dials.Load()
		var wg sync.WaitGroup
		for range 1000 {
			wg.Go(func() {
				if _, err := c.Get(t.Context(), "/key"); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Millisecond) // The grant must follow the responses.
		mustUnlock(t, mustLock(t, c, "/job"))
		wg.Wait()
		if got := network.dials.Load() - before; got != 0 {
			t.Errorf("the client reconnected %d times", got)
		}
	})
}

// A follower keeps serving reads, and keeps its lock, while 300 of its EndSession calls wait.
func TestManyEvictionsDelayNoRead(t *testing.T) {
	t.Parallel()
	slow.SkipUnlessEnabled(t)
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		follower, hung := cell.Node((cell.Index(cell.Leader())+1)%3), cell.Dial()
		cell.Delay(200*time.Microsecond, 300*time.Microsecond)
		mustSet(t, follower, "/key", "value")
		held := mustLock(t, follower, "/job").Context()
		time.Sleep(2 * time.Second)
		var wg sync.WaitGroup
		for range 300 {
			s := mustOpenSessionWith(t, hung, chubby.SessionOptions{})
			wg.Go(func() {
				if err := follower.EndSession(t.Context(), s.ID()); err != nil {
					t.Error(err)
				}
			})
		}
		if _, err := follower.Get(within(t, time.Second), "/key"); err != nil {
			t.Error(err)
		}
		wg.Wait()
		if held.Err() != nil {
			t.Errorf("the follower lost its lock: %v", context.Cause(held))
		}
	})
}

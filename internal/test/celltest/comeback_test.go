package celltest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// dialCount is a network that counts the connections made in it.
type dialCount struct {
	chubby.Network
	made *atomic.Int64
	last *atomic.Value // the address of the last one; nil: nobody asks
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

// After all members were away, each client comes back by one of them and works, and dials the others later: a crowd has a third of
// the handshakes in its way.
func TestClientsComeBackByOneMember(t *testing.T) {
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
		time.Sleep(7 * time.Second) // others of a crowd may still wait
		if n := made.Load(); n > clients*5/4 {
			t.Errorf("%d clients have made %d connections to work again", clients, n)
		}
		time.Sleep(time.Minute)
		if n := made.Load(); n < 3*clients {
			t.Errorf("%d clients have %d connections in the end", clients, n)
		}
	})
}

// Clients that have come back by one member dial the others when that one falls silent, and not when the crowd is over.
func TestOnlyMemberFallsSilent(t *testing.T) {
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
		time.Sleep(10 * time.Second) // a KeepAlive comes within 4 s and is given so long, and the question after it 1 s
		for i := range list {
			if n := made[i].Load(); last[i].Load() == home && n < 2 {
				t.Errorf("client %d has had %d connections", i, n)
			}
		}
		time.Sleep(5 * time.Second) // more than a lease in all
		for i, l := range locks {
			if l.Context().Err() != nil {
				t.Errorf("client %d has lost its lock", i)
			}
		}
	})
}

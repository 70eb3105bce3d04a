package celltest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A dialled client loses its home, and the next one has no place for reads and writes. A Lock call that waits goes on
// waiting and gets the lock; loops over Watch and ObserveLeader go on, and miss nothing.
func TestWaitingOutlivesBusyMember(t *testing.T) {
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
		<-led // nobody

		b.busy.Store(true)
		a.away.Store(true)
		b.away.Store(false)
		if _, err := c.Get(within(t, time.Minute), "/l"); !errors.Is(err, chubby.ErrOverloaded) { // by which the client learns of it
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

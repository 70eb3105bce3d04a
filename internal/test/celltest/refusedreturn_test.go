package celltest

import (
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A dialled client leaves a member and comes back while a write still runs there, and the busy member refuses the call by
// which the client comes back. The write has reached the cell, so the client must not say that it was refused, and the next
// write must not get its answer: it would be lost although it was acknowledged.
func TestRefusedReturnToMember(t *testing.T) {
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
		go func() { unlocked <- l.Unlock(ctx) }() // older than the write, so that the number of that one can be used again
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
			if _, err := c.Get(within(t, time.Minute), "/k"); err != nil { // by which the client learns of it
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

package poornet

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/poorlink"
	"github.com/chubbygo/chubby/internal/test/slow"
)

const balancerAddr = "balancer:1"

// balancer gives the connections to balancerAddr to n1, n2 and n0 in turn, as a Kubernetes Service can.
type balancer struct {
	chubby.Network
	turn atomic.Int32
}

func (b *balancer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == balancerAddr {
		addr = fmt.Sprintf("n%d:1", b.turn.Add(1)%3)
	}
	return b.Network.Dial(ctx, addr)
}

// newBalancedClient returns a cell that n0 leads, and a client with one address that uses n1.
func newBalancedClient(t *testing.T) (poorCell, *chubby.Client) {
	cell := newCell(t, 3)
	return cell, cell.DialWith(func(o *chubby.DialOptions) {
		o.Addrs, o.Network = []string{balancerAddr}, &balancer{Network: cell.net.Host(clientHost)}
	})
}

// cutOff separates members from all other members, but not from clients. It returns a function that
// repairs the links.
func (c poorCell) cutOff(t *testing.T, ids ...string) (repair func()) {
	set := func(roundTrip time.Duration) {
		for _, id := range ids {
			for _, other := range []string{"n0", "n1", "n2"} {
				c.net.SetRoundTrip(id, other, roundTrip)
				c.net.Reset(id, other)
			}
		}
	}
	set(time.Hour)
	repair = func() { set(lanRoundTrip) }
	t.Cleanup(repair)
	return repair
}

// Uploads that have long arrived do not keep a client with one address at a member that has failed.
func TestPastUploadsDoNotDelayFailover(t *testing.T) {
	for name, fail := range map[string]func(*testing.T, poorCell){
		"cut off": func(t *testing.T, cell poorCell) { cell.cutOff(t, "n1") },
		"frozen":  func(t *testing.T, cell poorCell) { freeze(t, cell.Cell, 1) },
	} {
		runCase(t, name, func(t *testing.T) {
			cell, client := newBalancedClient(t)
			lock, err := client.Lock(t.Context(), "/lock")
			must(t, err)
			writeValues(t, client, 8, 200<<10)
			time.Sleep(2 * time.Second)
			fail(t, cell)
			must(t, lock.Unlock(within(t, 10*time.Second)))
		})
	}
}

// The repetitions of one large write do not keep a client with one address at a member that is cut off.
func TestLargeWriteLeavesCutOffMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell, client := newBalancedClient(t)
		writeValues(t, client, 1, 0)
		cell.cutOff(t, "n1")
		must(t, newWrite(client, 64<<10)(within(t, 12*time.Second)))
	})
}

// writeWithDeadline returns a call that writes 1 kB, and gives up after the given time.
func writeWithDeadline(c *chubby.Client, limit time.Duration) call {
	write := newWrite(c, 1000)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return write(ctx)
	}
}

// Small writes that get no response do not excuse the silence of a frozen member, even if they fill the
// stream's buffer after an upload. The holder keeps working.
func TestSmallWritesLeaveFrozenMember(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, c := range []struct{ uploads, writers int }{{0, 30}, {5, 400}} {
		runCase(t, fmt.Sprint(c.writers, " writers after ", c.uploads, " uploads"), func(t *testing.T) {
			cell, client := newBalancedClient(t)
			lock, err := client.Lock(t.Context(), "/lock")
			must(t, err)
			held := lock.Context()
			writeValues(t, client, c.uploads, 200<<10)
			time.Sleep(5 * time.Second)
			freeze(t, cell.Cell, 1)
			began := time.Now()
			writes := startLoad(t, c.writers, writeWithDeadline(client, 100*time.Millisecond))
			for writes.succeeded.Load() == 0 && time.Since(began) < 15*time.Second {
				time.Sleep(10 * time.Millisecond)
			}
			wantAtMost(t, "the first write", time.Since(began), 9*time.Second)
			writes.stop()
			time.Sleep(12 * time.Second)
			must(t, context.Cause(held))
		})
	}
}

// An upload on a thin link is not begun again because of an old report that its member had no quorum.
func TestUploadOutlastsLossOfQuorum(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, outage := range []time.Duration{8 * time.Second, 9 * time.Second, 10 * time.Second} {
		runCase(t, outage.String(), func(t *testing.T) {
			cell, client := newBalancedClient(t)
			writeValues(t, client, 1, 0)
			cell.net.SetLink(clientHost, poorlink.Link{Rate: 256 * poorlink.Kbit, Queue: 100 * time.Millisecond})
			upload := startBurst(t, 1, newWrite(client, 200_000))
			time.Sleep(2 * time.Second)
			repair := cell.cutOff(t, "n0", "n1")
			time.Sleep(outage)
			repair()
			if upload.wait(17*time.Second-outage) != 1 {
				t.Error("the upload has not succeeded within 19s")
			}
		})
	}
}

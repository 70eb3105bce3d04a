package transport

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// When somewhat more clients connect at once than a node can admit at a time, the extra clients
// wait and are then served.
func TestBurstOfConnectionsIsServed(t *testing.T) {
	// There are more clients than maxPendingConns, and each is slow to finish its handshake.
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		x := newTestTransport(t, n, "n2", nil)
		hello, err := wire.AppendHello(nil, &wire.Hello{Purpose: wire.RPC, Cell: wire.CellID{1}, Server: "n1.a", ID: "n1", To: "n2.a", Level: 1})
		if err != nil {
			t.Fatal(err)
		}
		const crowd = maxPendingConns + 100
		var served atomic.Int64
		for range crowd {
			c := stranger(t, n, x)
			if _, err := c.Write(hello[:1]); err != nil {
				t.Fatal(err)
			}
			go func() {
				time.Sleep(time.Second) // a busy machine is slow to send the rest of the hello
				_, _ = c.Write(hello[1:])
				if w, err := wire.ReadWelcome(c); err == nil && w.Fault == nil {
					served.Add(1)
				}
			}()
		}
		time.Sleep(helloTimeout)
		synctest.Wait()
		if got := served.Load(); got != crowd {
			t.Errorf("%d of %d are served", got, crowd)
		}
	})
}

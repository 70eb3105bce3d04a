package transport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// Idle clients send their connection keepalives at different times, so that a member does not
// receive thousands of keepalives at once.
func TestClientKeepalivesAreSpreadOverTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 1000
		s := &Stream{purpose: wire.Client, timeout: clientStreamTimeout}
		moments := make(map[time.Time]int)
		for range clients {
			at := time.Now().Add(s.nextKeepaliveDelay(true))
			moments[at.Truncate(pace.Tick)]++
		}
		for at, n := range moments {
			if n > clients/20 {
				t.Errorf("%d of %d speak at %v", n, clients, at)
			}
		}
		time.Sleep(s.nextKeepaliveDelay(true))
		if d := s.nextKeepaliveDelay(false); d != clientStreamTimeout/keepalivesPerTimeout {
			t.Errorf("the next time is after %v", d)
		}
		node := &Stream{purpose: wire.Control, timeout: time.Second}
		if a, b := node.nextKeepaliveDelay(true), node.nextKeepaliveDelay(false); a != b {
			t.Errorf("a node speaks after %v or %v", a, b)
		}
	})
}

package workload

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// Handover measures one lock that all callers want, each in a session of its own. A holder unlocks
// at once and joins the end of the queue. The latency runs from the call of Unlock until the next
// holder's Lock returns, so it leaves out the time in the queue.
func Handover(b *testing.B, nodes []*chubby.Node, callers int) {
	b.Helper()
	var sessions []*chubby.Session
	for caller := range callers {
		s, err := nodes[caller%len(nodes)].NewSession(b.Context(), chubby.SessionOptions{})
		if err != nil {
			b.Fatal(err)
		}
		defer s.Close(b.Context())
		sessions = append(sessions, s)
	}
	handovers := make(Latencies, callers)
	start := time.Now()
	var unlocked atomic.Int64 // when the last holder called Unlock, counted from start
	Run(b, callers, func(caller, _ int) error {
		l, err := sessions[caller].Lock(b.Context(), "/bench/contended")
		if err != nil {
			return err
		}
		now := time.Since(start)
		previous := time.Duration(unlocked.Swap(int64(now)))
		handovers[caller] = append(handovers[caller], now-previous)
		return l.Unlock(b.Context())
	})
	handovers.Report(b)
}

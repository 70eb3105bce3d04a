package member

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Once a write has succeeded, no client can read the old value from a cache, even if the Raft
// leader changed twice during the write.
func TestWriteQueuedInEarlierTermWaitsForCachesToExpire(t *testing.T) {
	// Node a queues the write. Node b then leads and lets a client cache the old value. When node a
	// leads again, it must wait for that cached value to expire.
	inThree(t, func(t *testing.T, nodes []*Node, a *Node) {
		newCaller(t, a).set(t, "/f", []byte("old"))
		write := setLater(a, "/f", "new")
		b := nodes[0]
		if b == a {
			b = nodes[1]
		}
		transfer(t, a, b)
		for !b.leadsCell() {
			time.Sleep(time.Millisecond)
		}
		sent := cacheAndDie(t, b, "/f")
		transfer(t, b, a)
		// Retry until node a leads again. It is also correct for node a to refuse the write every
		// time.
		for range 1000 {
			if write() {
				if d := time.Since(sent); d < cache.ClientLease {
					t.Errorf("a write was acknowledged, and a client reads for another %v what was there before", cache.ClientLease-d)
				}
				return
			}
			time.Sleep(time.Millisecond)
		}
	})
}

// setLater returns a function that writes a key under n's current term, like a proposer goroutine
// that dequeued the command and was then delayed. The function reports whether the write was
// executed.
func setLater(n *Node, path, value string) func() bool {
	term := n.proposer.route().term
	return func() bool {
		x := &proposal{raw: command.Append(nil, &command.Command{Kind: command.KindSet, Path: path, Data: []byte(value)}), wake: make(chan struct{}, 1)}
		n.proposer.applyBatch(&batch{proposals: []*proposal{x}, taken: 1, commands: 1, bytes: int64(len(x.raw))}, term)
		<-x.wake
		return x.status == wire.Applied && x.result.Code == command.OK
	}
}

// transfer moves Raft leadership from one node to another.
func transfer(t *testing.T, from, to *Node) {
	t.Helper()
	if _, err := from.AskLeader(t.Context(), &wire.MemberCall{Op: wire.MemberTransfer, ID: string(from.Server()), Server: string(to.Server())}); err != nil {
		t.Fatal(err)
	}
}

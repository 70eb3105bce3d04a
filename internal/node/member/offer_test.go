package member

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/cache"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// The cell leader has taken a write from its queue and is held up. Meanwhile another node leads, a
// client caches the entry there, and the first node leads again. The write must not be executed
// before that client has dropped the entry, or its lease is over.
func TestWriteTakenUnderEarlierLeadership(t *testing.T) {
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
		for range 1000 { // until it leads; it may also refuse the write for good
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

// setLater gives a function that sets an entry as a goroutine of n's proposer does that took the
// command now, and was not run until then. It reports whether the command was executed.
func setLater(n *Node, path, value string) func() bool {
	term := n.proposer.route().term
	return func() bool {
		x := &proposal{raw: command.Append(nil, &command.Command{Kind: command.KindSet, Path: path, Data: []byte(value)}), wake: make(chan struct{}, 1)}
		n.proposer.applyBatch(&batch{proposals: []*proposal{x}, taken: 1, commands: 1, bytes: int64(len(x.raw))}, term)
		<-x.wake
		return x.status == wire.Applied && x.result.Code == command.OK
	}
}

// transfer hands leadership of the cell over.
func transfer(t *testing.T, from, to *Node) {
	t.Helper()
	if _, err := from.AskLeader(t.Context(), &wire.MemberCall{Op: wire.MemberTransfer, ID: string(from.server), Server: string(to.server)}); err != nil {
		t.Fatal(err)
	}
}

package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/transport"
)

// When a follower forwards several writes to the Raft leader in one message, a blocked write does
// not hold up the others.
func TestBlockedCommandDoesNotDelayItsBatch(t *testing.T) {
	// The write to /hot is blocked because a dead client has cached that key, and the write must
	// wait until the cached copy expires.
	inOne(t, func(t *testing.T, n *Node, _ *hook.JumpClock) {
		w := newCaller(t, n)
		w.set(t, "/hot", []byte("old"))
		cacheAndDie(t, n, "/hot")
		hot, other := w.next(command.Command{Kind: command.KindSet, Path: "/hot"}), w.next(command.Command{Kind: command.KindSet, Path: "/other"})
		ask := func(commands ...[]byte) (outcomes []wire.Outcome, took time.Duration) {
			t.Helper()
			var frame []byte
			for _, raw := range commands {
				frame = wire.AppendCommand(frame, false, raw)
			}
			began := time.Now()
			answer, err := n.answerForward(t.Context(), transport.PeerInfo{}, frame)
			if err != nil {
				t.Fatal(err)
			}
			for range commands {
				var s wire.Outcome
				if s, _, answer, err = wire.ParseOutcome(answer); err != nil {
					t.Fatal(err)
				}
				outcomes = append(outcomes, s)
			}
			return outcomes, time.Since(began)
		}
		if got, took := ask(hot, other); got[0] != wire.Refused || got[1] != wire.Applied || took > 2*slowFrameTime {
			t.Errorf("together: outcomes %v after %v", got, took)
		}
		if e, _ := n.Root().Get("/hot"); string(e.Data) != "old" {
			t.Errorf("what was given back was executed: %q", e.Data)
		}
		if got, took := ask(hot); got[0] != wire.Applied || took < time.Second {
			t.Errorf("alone: outcomes %v after %v", got, took)
		}
		synctest.Wait() // a command still counts as pending for a moment after it completes
		if n := queued(n); n != 0 {
			t.Errorf("%d bytes are still counted", n)
		}
	})
}

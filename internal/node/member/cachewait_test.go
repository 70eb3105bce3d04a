package member

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// A dead client's session still expires while the Raft leader is holding back ordinary writes to
// keep the Raft log from growing too large.
func TestSessionExpiresWhileLogIsFull(t *testing.T) {
	// The log entry that expires a session is exempt from the log's size limit. The expiry must not
	// wait for the dead client's own write, which is held back.
	inOne(t, func(t *testing.T, n *Node, _ *hook.JumpClock) {
		for _, when := range []string{"before the write may go on", "after it"} {
			cache := func(k wire.Kind, session uint64) {
				t.Helper()
				if _, err := n.ServeCache(t.Context(), n.opts.ID, k, &wire.CacheCall{Session: session, Path: "/hot"}); err != nil {
					t.Error(err)
				}
			}
			caching := &command.Command{Lease: uint64(time.Hour / time.Millisecond), Caching: true}
			newCaller(t, n).set(t, "/hot", nil)
			cacheAndDie(t, n, "/hot")
			alive := openSession(t, n, caching)
			cache(wire.KindCacheRenew, alive)

			dying := &caller{n: n, id: openSilentFor(t, n, 3*time.Second)}
			if _, err := dying.do(t.Context(), command.Command{Kind: command.KindLock, Path: "/l", Mode: fence.Exclusive}); err != nil {
				t.Fatal(err)
			}
			written := make(chan error, 1)
			go func() {
				_, err := dying.do(t.Context(), command.Command{Kind: command.KindSet, Path: "/hot"})
				written <- err
			}()
			time.Sleep(100 * time.Millisecond) // let the write start waiting for the dead client's cache
			full := func() { n.proposer.setLogFull(true) }
			if when == "after it" {
				n.proposer.Pause(true)
				time.AfterFunc(2*time.Second, func() { full(); n.proposer.Pause(false) })
			} else {
				full()
			}
			for range 10 {
				cache(wire.KindCacheRenew, alive)
				time.Sleep(500 * time.Millisecond)
			}
			if n.hasSession(dying.id) {
				t.Errorf("the log is full from %s: the session and its lock live as long as that", when)
			}
			n.proposer.setLogFull(false)
			if err := <-written; err == nil {
				t.Error("a session wrote after its end")
			}
		}
	})
}

package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/transport"
)

// Goal: members share the leader's confirm rounds, and none believes its memory newer than it is.
// Method: the leader is asked a while after a round, whose age it must give, and again once that is
// no longer recent, when it must begin another.
func TestRecent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := found(t, Config{}, "n0")[0]
		heartbeat := n.opts.HeartbeatTimeout
		time.Sleep(heartbeat / 3) // so that the node's own refresh is not due meanwhile
		if _, err := n.Read(t.Context()); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		ask := func() wire.Recent {
			b, err := n.answerRecent(t.Context(), transport.PeerInfo{}, nil)
			if err != nil {
				t.Fatal(err)
			}
			r, err := wire.ParseRecent(b)
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		time.Sleep(heartbeat / 8)
		if r := ask(); r.Age != time.Since(began) || r.Index < n.Root().Index() {
			t.Errorf("%v after a confirm round: %+v", time.Since(began), r)
		}
		time.Sleep(heartbeat / 6)
		if r := ask(); r.Age != 0 {
			t.Errorf("%v after a confirm round no other one was begun: %+v", time.Since(began), r)
		}
	})
}

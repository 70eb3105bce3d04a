package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// FastGet on a slow follower no longer shows the ephemeral key of a session that its Client has closed.
func TestFastGetSeesOwnSessionClose(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, follower := t.Context(), others(3, cell.Index(cell.Leader()))[0]
		cell.SlowDisk(follower, 10*time.Millisecond)
		n := cell.Node(follower)
		s, err := n.NewSession(ctx, chubby.SessionOptions{})
		noErr(t, err)
		noErr(t, errOf(s.Create(ctx, "/online", nil, chubby.CreateOptions{Ephemeral: true})))
		wantGet(t, n, "/online", "")
		noErr(t, s.Close(ctx))
		wantErr(t, "FastGet", errOf(n.FastGet(ctx, "/online")), chubby.ErrNotFound)
	})
}

// A remote client that has learned of a release sees the last holder's write with FastGet, also after
// a move to a member that lags.
func TestFastGetSeesLastHoldersWriteAfterMove(t *testing.T) {
	for name, learn := range map[string]func(*testing.T, *chubby.Client, chubby.Sequencer){
		"Lock": func(t *testing.T, c *chubby.Client, last chubby.Sequencer) {
			noErr(t, errOf(c.Lock(t.Context(), last.Path)))
		},
		"CheckSequencer": func(t *testing.T, c *chubby.Client, last chubby.Sequencer) {
			time.Sleep(2 * time.Second)
			wantErr(t, "CheckSequencer", c.CheckSequencer(t.Context(), last), chubby.ErrStaleSequencer)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				ctx, holder, c := t.Context(), cell.Leader(), cell.Dial()
				leader := cell.Index(holder)
				home, lagging := (leader+1)%3, (leader+2)%3
				cell.CutClients(leader)
				cell.CutClients(lagging)
				noErr(t, errOf(c.Set(ctx, "/k", []byte("old"))))
				cell.Heal()
				time.Sleep(3 * time.Second)
				held, err := holder.Lock(ctx, "/k")
				noErr(t, err)
				released := make(chan error, 2)
				time.AfterFunc(time.Second, func() {
					cell.Partition([]int{lagging})
					released <- errOf(holder.Set(ctx, "/k", []byte("new")))
					released <- held.Unlock(ctx)
				})
				learn(t, c, held.Sequencer())
				noErr(t, <-released)
				noErr(t, <-released)
				cell.CutClients(leader)
				cell.Kill(home)
				defer time.AfterFunc(10*time.Second, cell.Heal).Stop()
				if e, err := c.FastGet(ctx, "/k"); string(e.Data) != "new" {
					t.Errorf("got %q, %v, want the new value", e.Data, err)
				}
			}, calm)
		})
	}
}

package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Remote watches that have missed nothing continue when members restart from snapshots of other keys' writes.
func TestQuietRemoteWatchesContinueAfterRestarts(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for _, c := range []struct {
		name    string
		members int
		crash   bool
	}{
		{"only member closes at once", 1, false},
		{"only member crashes after the report", 1, true},
		{"rolling restart", 3, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, c.members, func(t *testing.T, cell *chubbytest.Cell) {
				const clients = 6
				ctx := within(t, 5*time.Minute)
				cell.Delay(time.Millisecond, 3*time.Millisecond)
				results := make(chan error, clients)
				for range clients {
					events := cell.Dial().Watch(ctx, "/config", chubby.WatchOptions{})
					go func() {
						for e, err := range events {
							if err != nil || e.Kind == chubby.EventCreated {
								results <- err
								return
							}
						}
					}()
				}
				// The Raft leader comes last, because an election also reports to every watch.
				leader := cell.Index(cell.Leader())
				for _, i := range append(others(c.members, leader), leader) {
					time.Sleep(5 * time.Second) // the pause between the steps of a rolling update
					mustSet(t, cell.Node(i), "/other", "x")
					wantGet(t, cell.Node(i), "/other", "x")
					if err := cell.Node(i).Snapshot(ctx); err != nil {
						t.Fatal(err)
					}
					if c.crash {
						time.Sleep(5 * time.Second) // the documented window
						cell.Crash(i)
					}
					cell.Restart(i)
				}
				mustSet(t, cell.Leader(), "/config", "new")
				for range clients {
					if err := <-results; err != nil {
						t.Errorf("a watch has ended: %v", err)
					}
				}
			})
		})
	}
}

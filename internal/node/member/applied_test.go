package member

import (
	"runtime"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
)

// A member makes a write visible to reads before it notifies watchers, so that a notified watcher
// never reads the old value.
func TestWriteIsReadableBeforeWatchersAreNotified(t *testing.T) {
	n := found(t, Config{}, "n0")[0]
	c := newCaller(t, n)
	c.set(t, "/x", nil)
	before := n.Root().Revision()
	answered := make(chan error, 1)
	release := n.watches.Pause()
	go func() {
		_, err := c.do(t.Context(), command.Command{Kind: command.KindSet, Path: "/x"})
		answered <- err
	}()
	for deadline := time.Now().Add(10 * time.Second); n.Root().Revision() == before; runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Error("the state waits for its events")
			break
		}
	}
	release()
	if err := <-answered; err != nil {
		t.Error(err)
	}
}

package celltest

import (
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A dialled client is home at a member that stays in contact with the cell leader and falls behind all the same, because its disk
// takes nothing. The client goes to another one, and so do its watches.
func TestClientLeavesMemberThatIsBehind(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		c := cell.Dial()
		homeAt(t, cell, c, home)
		told := make(chan string, 16)
		go func() {
			for e, err := range c.Watch(t.Context(), "/w", chubby.WatchOptions{}) {
				if err == nil && e.Kind == chubby.EventModified {
					told <- string(e.Entry.Data)
				}
			}
		}()
		mustSet(t, cell.Node(lead), "/w", "first")
		time.Sleep(time.Second)
		cell.StallDisk(home)
		defer cell.Resume(home)
		mustSet(t, cell.Node(lead), "/w", "second")
		began := time.Now()
		if e, err := c.Get(within(t, time.Minute), "/w"); err != nil || string(e.Data) != "second" {
			t.Errorf("Get = %q, %v", e.Data, err)
		}
		wantBetween(t, "answered", time.Since(began), 0, 6*time.Second)
		select {
		case <-told:
		case <-time.After(time.Minute):
			t.Error("the watch stays where nothing comes any more")
		}
	})
}

// A Lock call that waits hears of its grant from the member where the client is home. If that falls behind, another one tells it.
func TestGrantBehindSlowMember(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		held := mustLock(t, cell.Node(lead), "/l")
		c := cell.Dial()
		homeAt(t, cell, c, home)
		locked := make(chan error, 1)
		go func() {
			_, err := c.Lock(t.Context(), "/l")
			locked <- err
		}()
		time.Sleep(time.Second) // it waits
		cell.StallDisk(home)
		defer cell.Resume(home)
		mustUnlock(t, held)
		began := time.Now()
		select {
		case err := <-locked:
			if err != nil {
				t.Error(err)
			}
			wantBetween(t, "locked", time.Since(began), 0, 10*time.Second)
		case <-time.After(time.Minute):
			t.Error("the lock is the client's, which does not hear of it")
		}
	})
}

// homeAt has a dialled client go to a member, where it stays.
func homeAt(t *testing.T, cell *chubbytest.Cell, c *chubby.Client, home int) {
	t.Helper()
	for _, i := range others(len(cell.Nodes()), home) {
		cell.CutClients(i)
	}
	mustSetClient(t, c, "/home")
	cell.Heal()
}

// A client that does nothing but watch asks its member once in 20 s. When that falls behind, it tells the client, which goes to
// another one and hears of what happens there.
func TestWatchLeavesMemberThatIsBehind(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		lead := cell.Index(cell.Leader())
		home := others(3, lead)[0]
		c := cell.Dial()
		told := make(chan string, 64)
		go func() {
			for e, err := range c.Watch(t.Context(), "/w", chubby.WatchOptions{}) {
				if err == nil {
					told <- string(e.Entry.Data)
				}
			}
		}()
		// hears waits for a change, and gives how long it took.
		hears := func(value string) time.Duration {
			t.Helper()
			began := time.Now()
			for over := time.After(time.Minute); ; {
				select {
				case s := <-told:
					if s == value {
						return time.Since(began)
					}
				case <-over:
					t.Fatalf("nobody tells of %q", value)
				}
			}
		}
		for i := range 2 {
			homeAt(t, cell, c, home)
			time.Sleep(time.Second)
			before, after := fmt.Sprint("before ", i), fmt.Sprint("after ", i)
			mustSet(t, cell.Node(lead), "/w", before)
			hears(before)
			cell.StallDisk(home)
			mustSet(t, cell.Node(lead), "/w", after)
			wantBetween(t, "told", hears(after), 0, 8*time.Second)
			cell.Resume(home)
			wantGet(t, cell.Node(home), "/w", after)
		}
	})
}

package recipes_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// When a process announces a change through recipes.Watcher, every other listening process is
// notified once, and the sender is not notified.
func TestWatcherUpdateNotifiesOtherWatchers(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		var watchers []*recipes.Watcher
		calls := make([]atomic.Int32, 3)
		for i := range 3 {
			w, err := recipes.NewWatcher(cell.Node(i).Client, "/policy")
			must(t, err)
			defer w.Close()
			must(t, w.SetUpdateCallback(func(string) { calls[i].Add(1) }))
			watchers = append(watchers, w)
		}
		settle := func() {
			time.Sleep(time.Second)
			synctest.Wait()
		}
		for range 3 {
			must(t, watchers[1].Update())
		}
		settle()
		if a, b, c := calls[0].Load(), calls[1].Load(), calls[2].Load(); a != 3 || b != 0 || c != 3 {
			t.Errorf("3 updates of the second: %d, %d and %d calls", a, b, c)
		}
		// A Watcher that is cut off during an update gets its callback after the partition heals.
		cell.Partition([]int{2}, []int{0, 1})
		must(t, watchers[0].Update())
		settle()
		before := calls[2].Load()
		cell.Heal()
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if before != 3 || calls[2].Load() != 4 {
			t.Errorf("cut off: %d calls, healed: %d", before, calls[2].Load())
		}
	})
	_, err := recipes.NewWatcher(nil, "/x")
	wantErr(t, err, chubby.ErrBadOptions)
}

// A notification that a process publishes while the cell has no quorum reaches a subscriber after
// the cell recovers.
func TestWatcherUpdateIsDeliveredAfterOutage(t *testing.T) {
	// Update itself must not wait for the cell: it returns ErrUncertain quickly.
	if testing.Short() {
		t.Skip("slow")
	}
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		var calls atomic.Int32
		w, err := recipes.NewWatcher(cell.Node(0).Client, "/policy")
		must(t, err)
		defer w.Close()
		other, err := recipes.NewWatcher(cell.Node(1).Client, "/policy")
		must(t, err)
		defer other.Close()
		cell.Partition([]int{0}, []int{1}, []int{2})
		begun := time.Now()
		for range 3 {
			wantErr(t, w.Update(), chubby.ErrUncertain)
		}
		if d := time.Since(begun); d > 10*time.Second {
			t.Errorf("3 updates took %v", d)
		}
		time.Sleep(5 * time.Minute)
		must(t, other.SetUpdateCallback(func(who string) {
			if who != "" { // ignore the callback with "", which only says that updates may have been missed
				calls.Add(1)
			}
		}))
		cell.Heal()
		time.Sleep(time.Minute)
		synctest.Wait()
		if n := calls.Load(); n < 1 || n > 2 {
			t.Errorf("%d calls for 3 updates of one outage, want 1 or 2", n)
		}
		must(t, w.Update())
		w.Close()
		wantErr(t, w.Update(), chubby.ErrClosed)
	})
}

// recipes.Watcher, which notifies other processes by writing to a key, returns an error if it is
// given a directory instead of a writable key.
func TestWatcherUpdateReturnsPermanentError(t *testing.T) {
	// Retrying cannot fix this error, so Update must return it to the caller.
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Leader().Client
		_, err := c.Create(within(t, time.Minute), "/policy", nil, chubby.CreateOptions{Dir: true})
		must(t, err)
		w, err := recipes.NewWatcher(c, "/policy")
		must(t, err)
		defer w.Close()
		wantErr(t, w.Update(), chubby.ErrIsDir)
	})
}

// NewWatcher returns before the cell has quorum, and the Watcher reports changes once quorum forms.
func TestNewWatcherDoesNotWaitForQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		for i := range 3 {
			cell.Stop(i)
		}
		cell.Restart(0)
		made := make(chan *recipes.Watcher, 1)
		go func() {
			w, err := recipes.NewWatcher(cell.Node(0).Client, "/policy")
			if err != nil {
				t.Error(err)
			}
			made <- w
		}()
		time.Sleep(15 * time.Second)
		if len(made) == 0 {
			t.Error("NewWatcher waits for the cell")
		}
		var calls atomic.Int32
		hear := func() {
			w := <-made
			must(t, w.SetUpdateCallback(func(string) { calls.Add(1) }))
			t.Cleanup(w.Close)
		}
		if len(made) > 0 {
			hear()
		}
		cell.Restart(1)
		cell.Restart(2)
		time.Sleep(10 * time.Second)
		if n := calls.Load(); n != 1 {
			t.Errorf("%d calls for what may have been missed", n)
		}
		w, err := recipes.NewWatcher(cell.Node(1).Client, "/policy")
		must(t, err)
		defer w.Close()
		must(t, w.Update())
		time.Sleep(time.Second)
		if n := calls.Load(); n != 2 {
			t.Errorf("%d calls after an update", n)
		}
	})
}

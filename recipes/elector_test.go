package recipes_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// leads returns the indexes of the electors that report being the leader.
func leads(electors []*recipes.Elector) (list []int) {
	for i, e := range electors {
		if e.IsLeader(context.Background()) == nil {
			list = append(list, i)
		}
	}
	return list
}

// Exactly one of three Electors leads, and another takes over promptly after the leader closes, or
// within 20 s after the leader crashes.
func TestElectorFailsOverOnCloseAndCrash(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		var electors []*recipes.Elector
		for i := range 3 {
			e, err := recipes.NewElector(cell.Node(i).Client, "/jobs/leader", []byte{byte(i)})
			must(t, err)
			defer e.Close()
			electors = append(electors, e)
		}
		one := func(what string, d time.Duration) int {
			t.Helper()
			var list []int
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
				if list = leads(electors); len(list) > 1 {
					t.Fatalf("%s: %v lead", what, list)
				} else if len(list) == 1 {
					return list[0]
				}
			}
			t.Fatalf("%s: nobody leads after %v", what, d)
			return 0
		}
		first := one("at first", 5*time.Second)
		if l := electors[first].Leadership(); l == nil || l.Sequencer().Path != "/jobs/leader" {
			t.Errorf("its leadership: %v", l)
		}
		other := (first + 1) % 3
		wantErr(t, electors[other].IsLeader(t.Context()), recipes.ErrNotLeader)
		if l := electors[other].Leadership(); l != nil {
			t.Errorf("one that does not lead has %v", l)
		}
		must(t, electors[first].Close())
		if got := leads(electors); slices.Contains(got, first) {
			t.Error("it leads after Close")
		}
		second := one("after Close", time.Second)
		cell.Crash(second)
		// A crashed process cannot be asked whether it leads, so replace its Elector with the closed
		// Elector.
		electors[second] = electors[first]
		one("after a crash", 20*time.Second)
	})
}

// The leader-election helper recipes.Elector keeps retrying after an error from the cell, and
// becomes the application leader once the cause is fixed.
func TestElectorRetriesRefusedCampaign(t *testing.T) {
	// The cell rejects the path /jobs/leader while /jobs is a file instead of a directory.
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Leader().Client
		_, err := c.Set(within(t, time.Minute), "/jobs", nil)
		must(t, err)
		e, err := recipes.NewElector(c, "/jobs/leader", []byte("host"))
		must(t, err)
		defer e.Close()
		time.Sleep(time.Second)
		if err := e.IsLeader(t.Context()); !errors.Is(err, chubby.ErrNotDir) || !errors.Is(err, recipes.ErrNotLeader) {
			t.Errorf("%v, want ErrNotDir", err)
		}
		before := cell.Leader().Status().AppliedIndex
		time.Sleep(time.Minute)
		if n := cell.Leader().Status().AppliedIndex - before; n < 7 || n > 12 {
			t.Errorf("%d entries in the log after a minute of refused campaigns", n)
		}
		must(t, c.Delete(within(t, time.Minute), "/jobs"))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		must(t, e.IsLeader(t.Context()))
	})
	_, err := recipes.NewElector(nil, "/x", nil)
	wantErr(t, err, chubby.ErrBadOptions)
}

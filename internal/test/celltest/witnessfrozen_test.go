package celltest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// A frozen node of a pair does not use the witness, so its peer continues alone.
func TestFrozenNodeLeavesWitnessToItsPeer(t *testing.T) {
	t.Parallel()
	for name, offset := range map[string]int{"Raft leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			r := new(register)
			inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
				frozen := (cell.Index(cell.Leader()) + offset) % 2
				cell.Stall(frozen)
				defer cell.Resume(frozen)
				time.Sleep(5 * time.Second)
				if got := r.note(t).Holders; len(got) != 1 || !strings.HasPrefix(got[0], fmt.Sprint("n", 1-frozen)) {
					t.Fatalf("n%d is frozen, and the witness names %v", frozen, got)
				}
				mustSet(t, cell.Node(1-frozen), "/key", "1")
			})
		})
	}
}

// A Raft leader that dies during a write sends nothing more to the witness, so its peer continues alone.
func TestDeadNodeLeavesWitnessToItsPeer(t *testing.T) {
	t.Parallel()
	for name, die := range map[string]func(*chubbytest.Cell, int){
		"Partition and Crash": func(c *chubbytest.Cell, i int) { c.Partition([]int{i}); c.Crash(i) },
		"Stall and Kill":      func(c *chubbytest.Cell, i int) { c.Stall(i); time.Sleep(150 * time.Millisecond); c.Kill(i) },
	} {
		t.Run(name, func(t *testing.T) {
			inPair(t, func(t *testing.T, p testPair) {
				p.Delay(time.Millisecond, time.Millisecond)
				var dead atomic.Bool
				leader, id := p.Node(p.lead), p.id(p.lead)
				p.store.setGate(func(_ context.Context, node string, _ bool) error {
					if node == id && dead.Load() {
						t.Errorf("%s is dead, and calls the witness", id)
					}
					return nil
				})
				var writer sync.WaitGroup
				defer writer.Wait()
				writer.Go(func() { _, _ = leader.Set(t.Context(), "/key", nil) })
				synctest.Wait()
				dead.Store(true)
				die(p.Cell, p.lead)
				mustSet(t, p.Node(p.other), "/key", "1")

				dead.Store(false)
				p.Heal()
				p.Restart(p.lead)
				awaitReady(t, p.Node(p.lead)) // The next process may use the witness.
			})
		})
	}
}

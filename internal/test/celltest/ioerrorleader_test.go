package celltest

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// TestIOErrorInCell lets the disk of one member of three fail from its n-th write on, whatever that is: an entry, a vote, a
// snapshot, a deletion. The node stops with that error or lives with it, the others go on, and when the disk is mended all
// three have everything that was acknowledged.
func TestIOErrorInCell(t *testing.T) {
	t.Parallel()
	step := 13
	if *long {
		step = 1
	}
	broken := errors.New("the disk is broken")
	var stops, reached int
	for n := 1; n <= 120; n += step {
		// What a member does before each write; nil is nothing.
		before := map[string]*atomic.Pointer[func()]{"n0": {}, "n1": {}, "n2": {}}
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			victim := cell.Index(cell.Leader())
			if n%3 == 0 {
				victim = others(3, victim)[0]
			}
			hook := before[fmt.Sprint("n", victim)]
			var left atomic.Int64
			left.Store(int64(n))
			write := func(i int) {
				mustSet(t, cell.Node(others(3, victim)[i%2]), fmt.Sprint("/", i%20), strings.Repeat(fmt.Sprint(i, ";"), 1500))
			}
			node := cell.Node(victim)
			count := func() {
				if left.Add(-1) == 0 {
					cell.Break(victim, broken)
				}
			}
			hook.Store(&count)
			for i := range 40 {
				write(i)
			}
			if left.Load() <= 0 {
				reached++
			}
			select {
			case <-node.Done():
				stops++
				if !errors.Is(node.Err(), broken) {
					t.Errorf("write %d: the node stopped with %v", n, node.Err())
				}
			case <-time.After(10 * time.Second):
			}
			hook.Store(nil)
			cell.Restart(victim)
			write(40)
			for i := range 3 {
				for j := 21; j <= 40; j++ {
					wantGet(t, cell.Node(i), fmt.Sprint("/", j%20), strings.Repeat(fmt.Sprint(j, ";"), 1500))
				}
			}
		}, func(o *chubby.Options) {
			o.MaxLogBytes = 64 << 10
			id, storage := o.ID, o.Hooks.Storage
			o.Hooks.Storage = func(op string) error {
				if f := before[id].Load(); f != nil {
					(*f)()
				}
				return storage(op)
			}
		})
	}
	t.Logf("%d errors, %d of them stopped the node", reached, stops)
	if stops == 0 {
		t.Error("no error did anything")
	}
}

package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// A line that breaks and comes back all the time does not have the register written to each time.
func TestWitnessOnABadLine(t *testing.T) {
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		before := r.note(t).Writes
		for range 20 {
			cell.Partition([]int{0}, []int{1})
			time.Sleep(400 * time.Millisecond)
			cell.Heal()
			time.Sleep(800 * time.Millisecond)
		}
		if n := r.note(t).Writes - before; n == 0 || n > 12 {
			t.Errorf("%d writes for 20 breaks", n)
		}
		r.await(t, 2)
	})
}

// One node alone needs no witness, whether its register is there or not.
func TestWitnessOfOneNode(t *testing.T) {
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		if err := cell.Node(0).RemoveMember(within(t, time.Minute), "n1"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * lonely)
		r.change(func() { r.down = true })
		cell.Crash(0)
		cell.Restart(0)
		mustSet(t, cell.Node(0), "/a", "1")
	})
}

const lonely = time.Minute // until such a node gives its witness up

// While a node goes on alone its register is set back to an older value, by which the other one could lead, too. It stops.
func TestWitnessSetBackWhileAlone(t *testing.T) {
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		old := r.value
		cell.Crash(1)
		mustSet(t, cell.Node(0), "/a", "1")
		r.change(func() { r.value, r.writes = old, r.writes+1 })
		time.Sleep(15 * time.Second)
		if _, err := cell.Node(0).Set(within(t, 5*time.Second), "/a", nil); err == nil {
			t.Error("it goes on")
		}
		cell.Restart(1) // both make a new witness
		mustSet(t, cell.Node(0), "/a", "2")
	})
}

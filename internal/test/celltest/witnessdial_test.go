package celltest

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// One of two nodes is lost, and clients that come then find the other.
func TestWitnessDial(t *testing.T) {
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		for lost := range 2 {
			cell.Crash(lost)
			mustSetClient(t, cell.Dial(), "/a")
			cell.Restart(lost)
			r.await(t, 2)
		}
	})
}

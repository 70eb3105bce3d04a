package pace

import (
	"testing"
	"time"
)

func TestPause(t *testing.T) {
	p := Pause{Min: 3 * time.Millisecond, Max: 20 * time.Millisecond}
	for round := range 2 {
		for i, full := range []time.Duration{3, 6, 12, 20, 20} {
			full *= time.Millisecond
			if d := p.Next(); d < full*3/4 || d > full {
				t.Errorf("round %d, pause %d is %v, want three quarters of %v at least, and no more than that", round, i, d, full)
			}
		}
		p.Reset()
	}
}

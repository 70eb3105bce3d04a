package pace

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// When too many calls run at once, the limiter rejects further calls with ErrOverloaded and counts
// each rejection.
func TestOverloadedCallsAreCounted(t *testing.T) {
	var c Calls
	began := 0
	for c.Begin() == nil {
		if began++; began > 10*overloadMax {
			t.Fatal("nothing is refused")
		}
	}
	if err := c.Begin(); !errors.Is(err, fault.ErrOverloaded) || c.Busy() != 2 {
		t.Errorf("%v, and %d were refused, want 2", err, c.Busy())
	}
}

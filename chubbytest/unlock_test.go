package chubbytest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Neither a killed client nor the end of a test waits for the Unlock of a lock whose context is in use.
func TestCellWaitsForNoUnlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var began time.Time
		t.Cleanup(func() {
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("the kill and the cleanup took %v", took)
			}
		})
		cell := chubbytest.NewCell(t, 3)
		killed := cell.Dial()
		for path, client := range map[string]*chubby.Client{"/a": cell.Node(0).Client, "/b": cell.Dial(), "/c": killed} {
			if l, err := client.Lock(t.Context(), path); err != nil || l.Context().Err() != nil {
				t.Fatalf("%s is not held: %v", path, err)
			}
		}
		began = time.Now()
		cell.KillClient(killed)
	})
}

package join

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/node/leadership"
)

// A new node without a disk normally waits before becoming a voter, in case it is crash-looping,
// but skips that wait if it was already running when the cell was bootstrapped.
func TestOnlyProcessOlderThanCellSkipsWaitToBecomeVoter(t *testing.T) {
	// cellAge is in milliseconds.
	for cellAge, wantTrial := range map[uint64]bool{0: false, 500: false, 600: true, 2000: true} {
		synctest.Test(t, func(t *testing.T) {
			trial := newTrial(Config{Settings: leadership.Settings{Diskless: true, AutoReplace: 30 * time.Second}})
			time.Sleep(500 * time.Millisecond)
			trial.skipIfFirstStart(1e6, 1e6+cellAge)
			if got := trial.remaining() > 0; got != wantTrial {
				t.Errorf("a process of 500 ms in a cell of %d ms is on trial: %v, want %v", cellAge, got, wantTrial)
			}
		})
	}
}

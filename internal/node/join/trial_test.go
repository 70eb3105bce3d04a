package join

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/node/leadership"
)

// A process without a disk that starts after the cell was bootstrapped must wait before becoming a
// voter, so that crash-looping newcomers cannot endanger the quorum.
func TestOnlyProcessOlderThanCellSkipsWaitToBecomeVoter(t *testing.T) {
	// A process that is older than the cell skips the wait, because there are no older replicas to
	// protect.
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

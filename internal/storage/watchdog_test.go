package storage

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestPauseIsNoHangingDisk lets the timer of a write go off as it does after a pause of the whole
// process: at once, however long that took. The write has most of its time left.
func TestPauseIsNoHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var late atomic.Int64
		w := watchdog{timeout: 10 * time.Second, onTimeout: func(string) { late.Add(1) }}
		r := w.beginOp("log", true)
		w.onStep(r)
		if late.Load() > 0 {
			t.Error("a pause is taken for a hanging disk")
		}
		time.Sleep(8 * time.Second)
		synctest.Wait()
		if late.Load() > 0 {
			t.Error("late after 8 s and a pause")
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if late.Load() != 1 {
			t.Errorf("late %d times after 9 s and a pause", late.Load())
		}
		w.endOp(r)
		w.endOp(w.beginOp("log", true))
		time.Sleep(time.Minute)
		if late.Load() != 1 {
			t.Errorf("late %d times after the writes", late.Load())
		}
	})
}

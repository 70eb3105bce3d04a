package member

import (
	"testing"
	"testing/synctest"
	"time"
)

// Snapshots that fail before they reach the disk, as raft lets them while a member catches up, are
// no risk. The state machine of these tests refuses every snapshot.
func TestSnapshotsThatNeverReachDiskAreNoRisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := found(t, Config{SmallLog: true}, "n0")[0]
		writer, value := newCaller(t, n), make([]byte, 256<<10)
		for !n.compactor.isDue() {
			writer.set(t, "/key", value)
		}
		for range 3 * snapshotRiskDelay / (5 * time.Second) {
			writer.set(t, "/key", nil)
			time.Sleep(5 * time.Second)
			if r := n.LogRisk(); r != nil || !n.compactor.isDue() {
				t.Fatalf("LogRisk = %v, and a snapshot is due: %v; want nil and true", r, n.compactor.isDue())
			}
		}
	})
}

package celltest

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-metrics"

	"github.com/chubbygo/chubby/chubbytest"
)

// pauseAfterAppend pauses the Raft leader's main goroutine each time it has appended entries and
// woken the goroutines that replicate them. A metric is the only hook that raft has at that point.
type pauseAfterAppend struct{ metrics.BlackholeSink }

func (*pauseAfterAppend) AddSampleWithLabels(key []string, _ float32, _ []metrics.Label) {
	if slices.Contains(key, "dispatchLog") {
		time.Sleep(10 * time.Millisecond)
	}
}

// The new voter acknowledges its promotion before raft counts it. The promotion needs that
// acknowledgement, because one of the other three voters is down.
//
// The test is not parallel, because raft's metrics are global.
func TestPromotionCommitsAfterEarlyAcknowledgement(t *testing.T) {
	setSink := func(sink metrics.MetricSink) {
		if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, sink); err != nil {
			t.Fatal(err)
		}
	}
	setSink(&pauseAfterAppend{})
	defer setSink(&metrics.BlackholeSink{})
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		fastNetwork(cell)
		moveRaftLeader(t, cell, 0)
		cell.SlowDisk(1, 30*time.Millisecond) // Otherwise the former quorum commits the promotion during the pause.
		cell.Kill(2)
		added := cell.Node(cell.Add())
		awaitReady(t, added)
		if err := cell.Node(0).AddVoter(within(t, 10*time.Second), "n3", "n3:1"); err != nil {
			t.Error(err)
		}
	}, withoutLog)
}

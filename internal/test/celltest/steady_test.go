package celltest

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A follower whose flush takes 10 ms stays only a few flushes behind a cell that commits more often.
func TestSlowFollowerStaysFewFlushesBehind(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		const flush = 10 * time.Millisecond
		cell := newSteadyCell(t, 2*time.Millisecond)
		cell.SlowDisk(1, flush)
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() { callSteadily(500, 2*time.Millisecond, func() { cell.set() }) })
		time.Sleep(500 * time.Millisecond)
		median := callSteadily(30, 13*time.Millisecond, func() { cell.get() })
		t.Logf("the median Get took %v", median)
		if median > 4*flush {
			t.Errorf("the median Get took %v, want at most %v", median, 4*flush)
		}
	})
}

// Between regions, a read on a follower does not wait for the response to the reads before it.
func TestSteadyReadsTakeOneRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newSteadyCell(t, 40*time.Millisecond)
		median := callSteadily(200, 2*time.Millisecond, func() { cell.get() })
		t.Logf("the median Get took %v", median)
		if want := 46 * time.Millisecond; median > want {
			t.Errorf("the median Get took %v, want at most %v", median, want)
		}
	})
}

// A follower's read sees the write that the leader has just acknowledged, while older reads are in flight.
func TestOverlappingReadsSeeEarlierWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newSteadyCell(t, 40*time.Millisecond)
		cell.SlowDisk(1, 100*time.Millisecond) // Only the right index makes a read wait for the write.
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() { callSteadily(300, 7*time.Millisecond, func() { cell.get() }) })
		callSteadily(10, 201*time.Millisecond, func() {
			written := cell.set()
			if read := cell.get(); read < written {
				t.Errorf("read generation %d after generation %d was acknowledged", read, written)
			}
		})
	})
}

// A follower with a slow disk serves many reads. Its Age is never below its lag, and not far above.
func TestAgeOfBusyFollowerStaysNearItsLag(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	synctest.Test(t, func(t *testing.T) {
		cell := newSteadyCell(t, time.Millisecond/2)
		cell.SlowDisk(1, 150*time.Millisecond)
		var acknowledged sync.Map // the time for each generation
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() { callSteadily(100, 20*time.Millisecond, func() { acknowledged.Store(cell.set(), time.Now()) }) })
		load.Go(func() { callSteadily(2000, time.Millisecond, func() { cell.get() }) })
		time.Sleep(time.Second)
		callSteadily(50, 17*time.Millisecond, func() {
			e, err := cell.Node(1).FastGet(t.Context(), "/key")
			missed, lags := acknowledged.Load(e.Stat.Generation + 1)
			if err != nil || !lags {
				t.Errorf("the test needs a follower that lags; the error is %v", err)
				return
			}
			if lag := time.Since(missed.(time.Time)); e.Age < lag || e.Age > lag+100*time.Millisecond {
				t.Errorf("the Age is %v, and the follower is %v behind", e.Age, lag)
			}
		})
	})
}

// steadyCell is a cell of three that n0 leads, and whose flushes take 1 ms.
type steadyCell struct {
	*chubbytest.Cell
	t *testing.T
}

func newSteadyCell(t *testing.T, roundTrip time.Duration) steadyCell {
	cell := steadyCell{chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second }), t}
	if err := cell.Leader().TransferLeadership(t.Context(), "n0"); err != nil {
		t.Fatal(err)
	}
	cell.set()
	cell.get()
	for i := range cell.Nodes() {
		cell.SlowDisk(i, time.Millisecond)
	}
	cell.Delay(roundTrip/2, roundTrip/2)
	time.Sleep(2 * time.Second)
	return cell
}

// set writes the key on the leader, and returns its generation.
func (c steadyCell) set() uint64 {
	stat, err := c.Node(0).Set(c.t.Context(), "/key", nil)
	if err != nil {
		c.t.Error(err)
	}
	return stat.Generation
}

// get reads the key on the follower n1, and returns its generation.
func (c steadyCell) get() uint64 {
	e, err := c.Node(1).Get(c.t.Context(), "/key")
	if err != nil {
		c.t.Error(err)
	}
	return e.Stat.Generation
}

// callSteadily starts calls at the given interval, and returns the median of their times.
func callSteadily(calls int, interval time.Duration, call func()) time.Duration {
	took := make([]time.Duration, calls)
	var group sync.WaitGroup
	for i := range took {
		time.Sleep(interval)
		group.Go(func() {
			began := time.Now()
			call()
			took[i] = time.Since(began)
		})
	}
	group.Wait()
	slices.Sort(took)
	return took[calls/2]
}

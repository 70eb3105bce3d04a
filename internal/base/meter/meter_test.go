package meter

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// Each bucket of a latency histogram counts all recorded durations that are at or below the
// bucket's upper bound.
func TestDurationsFillCumulativeBuckets(t *testing.T) {
	// A negative duration is recorded as zero.
	var h Histogram
	for _, d := range []time.Duration{-time.Second, 0, 100 * time.Microsecond, 101 * time.Microsecond, 100 * time.Millisecond, time.Hour} {
		h.Observe(d)
	}
	buckets, count, sum := h.Read()
	if want := time.Hour + 100*time.Millisecond + 201*time.Microsecond; count != 6 || sum != want {
		t.Errorf("%d of %v in all, want 6 of %v", count, sum, want)
	}
	for i, b := range buckets {
		want := uint64(4)
		switch {
		case b.Most == 100*time.Microsecond:
			want = 3
		case b.Most >= 100*time.Millisecond:
			want = 5
		}
		if b.Count != want {
			t.Errorf("up to %v: %d, want %d", b.Most, b.Count, want)
		}
		if i > 0 && b.Most <= buckets[i-1].Most {
			t.Errorf("bucket %v comes after %v", b.Most, buckets[i-1].Most)
		}
	}
}

// Statistics about a recent period, such as the number of events in the last hour, include every
// event in that period and forget older events.
func TestSlidingWindowsReportCorrectTotalAndMaximum(t *testing.T) {
	// The test covers the total for the last hour and the maximum for the last minute.
	synctest.Test(t, func(t *testing.T) {
		type event struct {
			at   time.Time
			size int
		}
		var total Total
		var slowest Slowest
		var events []event
		r := rand.New(rand.NewPCG(1, 2))
		between := func(least, most time.Duration) (sum, longest int) {
			for _, e := range events {
				if age := time.Since(e.at); age < least {
					sum += e.size
				}
				if age := time.Since(e.at); age < most {
					longest = max(longest, e.size)
				}
			}
			return sum, longest
		}
		all := 0
		for range 1000 {
			pause := time.Duration(r.ExpFloat64() * float64(10*time.Second))
			if r.IntN(200) == 0 {
				pause = time.Duration(r.Int64N(int64(3 * time.Hour)))
			}
			time.Sleep(pause)
			if r.IntN(2) == 0 {
				e := event{time.Now(), r.IntN(100)}
				events = append(events, e)
				total.Add(e.size)
				slowest.Observe(time.Duration(e.size))
				all += e.size
			}
			least, longestLeast := between(time.Hour, time.Minute)
			most, longestMost := between(time.Hour+time.Minute, time.Minute+time.Second)
			if got := total.LastHour(); got < least || got > most {
				t.Fatalf("%d in the last hour, want %d to %d", got, least, most)
			}
			if got := int(slowest.LastMinute()); got < longestLeast || got > longestMost {
				t.Fatalf("%d was the longest of the last minute, want %d to %d", got, longestLeast, longestMost)
			}
		}
		if got := total.All(); got != uint64(all) {
			t.Errorf("%d in all, want %d", got, all)
		}
	})
}

// The statistics about writes keep a separate count and latency for each minute of the last hour.
func TestWriteStatsReportCountAndLatencyPerMinute(t *testing.T) {
	// A minute in which Add was never called is left out.
	synctest.Test(t, func(t *testing.T) {
		var m Minutes
		for i := range 100 {
			took := 1500 * time.Microsecond
			if i >= 95 {
				took = 40 * time.Millisecond
			}
			m.Add(1, took)
		}
		time.Sleep(2*time.Minute + 10*time.Second)
		m.Add(0, 0)
		all := m.LastHour()
		if len(all) != 2 || all[0].Writes != 100 || all[1].Writes != 0 || all[1].Lasted != 10*time.Second || all[1].P99 != 0 {
			t.Fatalf("%+v", all)
		}
		if m := all[0]; m.Median < time.Millisecond || m.Median > 2*time.Millisecond || m.P99 < 20*time.Millisecond || m.P99 > 50*time.Millisecond || m.Lasted != time.Minute {
			t.Errorf("%+v", m)
		}
		if all[0].Time.Second() != 0 || all[1].Time.Sub(all[0].Time) != 2*time.Minute {
			t.Errorf("minutes at %v and %v", all[0].Time, all[1].Time)
		}
		time.Sleep(62 * time.Minute)
		if all := m.LastHour(); len(all) != 0 {
			t.Errorf("after an hour: %+v", all)
		}
		m.Add(1, time.Minute)
		if all := m.LastHour(); len(all) != 1 || all[0].Median != bucketBounds[len(bucketBounds)-1] {
			t.Errorf("one that took a minute: %+v", all)
		}
	})
}

// BenchmarkObserve measures how long it takes to record one sample in a node's latency metrics.
func BenchmarkObserve(b *testing.B) {
	// Each sample updates a histogram and the maximum of the last minute.
	var h Histogram
	var s Slowest
	for b.Loop() {
		h.Observe(300 * time.Microsecond)
		s.Observe(300 * time.Microsecond)
	}
}

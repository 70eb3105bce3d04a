package meter

import "time"

// Minutes counts writes, and how long they took, in each minute of the last hour.
type Minutes struct{ hour timeRing[minuteCounts] }

type minuteCounts struct {
	used   bool // Add was called in this minute
	counts [len(bucketBounds) + 1]uint32
}

// Minute is the figures of one minute. Median and P99 are estimates from a histogram.
type Minute struct {
	Time        time.Time     // start of the minute
	Lasted      time.Duration // a minute, or less for the current minute
	Writes      int
	Median, P99 time.Duration // 0 if there were no Writes
}

// Add counts n writes that each took the given time. With n = 0 it only makes the current minute
// appear in LastHour.
func (m *Minutes) Add(n int, took time.Duration) {
	m.hour.updateCurrent(time.Minute, func(v *minuteCounts) {
		v.used = true
		v.counts[bucketIndex(took)] += uint32(n)
	})
}

// LastHour returns the minutes in which Add was called, the oldest first.
func (m *Minutes) LastHour() (all []Minute) {
	m.hour.forEachStep(time.Minute, func(began time.Time, v *minuteCounts) {
		if !v.used {
			return
		}
		n := 0
		for _, count := range v.counts {
			n += int(count)
		}
		all = append(all, Minute{
			Time:   began.Round(0),
			Lasted: min(time.Since(began), time.Minute),
			Writes: n,
			Median: v.percentile(n, 50),
			P99:    v.percentile(n, 99),
		})
	})
	return all
}

// percentile estimates the time that percent of the minute's n writes took at most.
func (v *minuteCounts) percentile(n, percent int) time.Duration {
	if n == 0 {
		return 0
	}
	rank := float64(n) * float64(percent) / 100
	least := time.Duration(0)
	for i, most := range bucketBounds {
		here := float64(v.counts[i])
		if here > 0 && rank <= here {
			return least + time.Duration(rank/here*float64(most-least))
		}
		rank, least = rank-here, most
	}
	return least
}

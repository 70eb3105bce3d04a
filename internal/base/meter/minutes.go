package meter

import "time"

// Minutes counts writes, and how long they took, in each minute of the last hour.
type Minutes struct{ hour ring[minute] }

type minute struct {
	known  bool // Add was called
	counts [len(bounds) + 1]uint32
}

// Minute is the figures of one minute. Median and P99 are estimates from a histogram.
type Minute struct {
	Time        time.Time     // when it began
	Lasted      time.Duration // a minute, or less if it is the present one
	Writes      int
	Median, P99 time.Duration // 0 if there were no Writes
}

// Add counts n writes that took so long. With n = 0 it only makes the present minute appear in LastHour.
func (m *Minutes) Add(n int, took time.Duration) {
	m.hour.note(time.Minute, func(v *minute) {
		v.known = true
		v.counts[bucket(took)] += uint32(n)
	})
}

// LastHour returns the minutes in which Add was called, the oldest first.
func (m *Minutes) LastHour() (all []Minute) {
	m.hour.each(time.Minute, func(began time.Time, v *minute) {
		if !v.known {
			return
		}
		n := 0
		for _, count := range v.counts {
			n += int(count)
		}
		all = append(all, Minute{began.Round(0), min(time.Since(began), time.Minute), n, v.percentile(n, 50), v.percentile(n, 99)})
	})
	return all
}

// percentile estimates the time that percent of the minute's n writes took at most.
func (v *minute) percentile(n, percent int) time.Duration {
	if n == 0 {
		return 0
	}
	rank := float64(n) * float64(percent) / 100
	least := time.Duration(0)
	for i, most := range bounds {
		here := float64(v.counts[i])
		if here > 0 && rank <= here {
			return least + time.Duration(rank/here*float64(most-least))
		}
		rank, least = rank-here, most
	}
	return least
}

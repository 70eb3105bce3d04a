package failovers

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

var (
	failoverCount = flag.Int("failovers", 2, "how many failovers TestFailoverTimes measures for each row")
	voterCount    = flag.Int("voters", 3, "how many voters the cells of TestFailoverTimes have")
)

var settings = []setting{
	{name: "one-zone", roundTrip: 500 * time.Microsecond, flush: time.Millisecond},
	{name: "three-zones", roundTrip: 2 * time.Millisecond, flush: 10 * time.Millisecond},
	{name: "regions", roundTrip: 70 * time.Millisecond, flush: time.Millisecond},
	{name: "lossy", roundTrip: 2 * time.Millisecond, flush: 10 * time.Millisecond, loss: 0.02},
	{name: "short-lease", roundTrip: 2 * time.Millisecond, flush: 10 * time.Millisecond, lease: time.Second},
}

// failoversPerCell mixes two cases: only in a cell's first failover have the followers never dialed
// each other.
const failoversPerCell = 5

// A cell accepts writes again after each death of its Raft leader, and the test logs how soon.
func TestFailoverTimes(t *testing.T) {
	skipUnlessSlow(t)
	for _, s := range settings {
		for _, how := range []death{killed, silent} {
			t.Run(fmt.Sprint(s.name, "/", how), func(t *testing.T) {
				var results []failover
				for left := *failoverCount; left > 0; left -= failoversPerCell {
					synctest.Test(t, func(t *testing.T) {
						r := newRig(t, *voterCount, s)
						for range min(left, failoversPerCell) {
							results = append(results, r.measureFailover(how))
						}
					})
				}
				t.Log(summarize(results))
			})
		}
	}
}

func summarize(results []failover) string {
	var pauses []time.Duration
	secondTerms, stops := 0, 0
	for _, f := range results {
		pauses = append(pauses, f.pause.Round(time.Millisecond))
		if f.terms > 1 {
			secondTerms++
		}
		if f.holderStopped {
			stops++
		}
	}
	slices.Sort(pauses)
	percentile := func(p int) time.Duration { return pauses[(len(pauses)-1)*p/100] }
	return fmt.Sprintf("%d failovers: median %v, 99th percentile %v, maximum %v; %d needed a second term, %d stopped a holder",
		len(results), percentile(50), percentile(99), percentile(100), secondTerms, stops)
}

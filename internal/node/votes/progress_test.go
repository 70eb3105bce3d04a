package votes

import (
	"testing"
	"time"
)

// The Raft leader promotes a nonvoter that stays less than a second behind the log, but not one
// that lags more or whose disk hangs.
func TestNonvoterIsPromotedOnlyIfLessThanASecondBehind(t *testing.T) {
	const ms = time.Millisecond
	lagsBy := func(d time.Duration) func(time.Duration) time.Duration {
		return func(now time.Duration) time.Duration { return now - d }
	}
	for _, c := range []struct {
		name      string
		heartbeat time.Duration
		has       func(now time.Duration) time.Duration // the nonvoter has stored all entries committed up to the returned time
		wanted    time.Duration                         // when the nonvoter is first considered for a vote
		promoted  bool
	}{
		{"no lag", 200 * ms, lagsBy(0), 0, true},
		{"lag of 300ms", 200 * ms, lagsBy(300 * ms), 0, true},
		{"lag of 900ms", 200 * ms, lagsBy(900 * ms), 0, true},
		{"lag that varies", 200 * ms, func(now time.Duration) time.Duration { return now - 300*ms - now%(700*ms)/2 }, 0, true},
		{"lag of 1100ms", 200 * ms, lagsBy(1100 * ms), 0, false},
		{"lag of two long heartbeats", time.Second, lagsBy(2 * time.Second), 0, false},
		{"lag that grows", 200 * ms, func(now time.Duration) time.Duration { return now*3/4 - 250*ms }, 0, false},
		{"disk that hangs", 200 * ms, func(time.Duration) time.Duration { return -ms }, 0, false},
		{"slow disk that begins to hang", 200 * ms,
			func(now time.Duration) time.Duration { return min(now, 9*time.Second) - 900*ms }, 9200 * ms, false},
	} {
		for _, diskless := range []bool{false, true} {
			cell := tableOf("TTTt", testRules(diskless, 3))
			cell.Heartbeat, cell.CatchUp = c.heartbeat, max(2500*ms, 5*c.heartbeat)
			m := &cell.Members[3]
			m.Progress, m.TestedAt = Progress{}, time.Time{}
			indexAt := func(d time.Duration) uint64 { return uint64((time.Hour + d) / ms) } // one write per millisecond
			promoted := false
			for now := c.heartbeat; now < time.Minute && !promoted; now += c.heartbeat {
				cell.Now, m.Match = testNow.Add(now), indexAt(c.has(now))
				cell.Check(indexAt(now - c.heartbeat))
				if now < c.wanted {
					continue
				}
				r := Request{Goal: Vote, Server: m.ID, Began: cell.Now}
				if diskless {
					r = Request{Goal: Upkeep}
				}
				change, err := Next(cell, r)
				if err != nil {
					t.Fatal(err)
				}
				if change.Do == Test {
					m.BeginTest(cell.Now, indexAt(now))
				}
				promoted = change.Do == Promote
			}
			if promoted != c.promoted {
				t.Errorf("%s, diskless %v: got promoted %v, want %v", c.name, diskless, promoted, c.promoted)
			}
		}
	}
}

// The Raft leader does not promote a nonvoter to voter until the nonvoter has proved that it can
// store new log entries.
func TestSlowNonvoterMustPassDiskTest(t *testing.T) {
	// The nonvoter in this test was slow in earlier rounds of the disk test.
	cell := tableOf("TTTs", testRules(false, 0))
	m := &cell.Members[3]
	m.maxLate, m.Match = 2, 10
	m.BeginTest(testNow, 11)
	if got := cell.promoteWhenKeptUp(*m); got.Do != Wait {
		t.Errorf("without the entry: got %v, want to wait", got)
	}
	m.Match = 11
	if got := cell.promoteWhenKeptUp(*m); got.Do != Promote {
		t.Errorf("with the entry: got %v, want a promotion", got)
	}
}

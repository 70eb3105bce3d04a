package pace

import "time"

// Tick is how often a cell wakes up anyhow: for its heartbeats, with default options. What can wait for so long costs less then.
const Tick = 50 * time.Millisecond

// Together is how long to wait for the next moment at which all that comes again in so much time comes together. What is done
// then costs a sleeping process one awakening, which is dear, and not one each.
//
// A moment that is as good as now is left out. A timer that rang a little early, by the clock of the day, has been there.
func Together(every time.Duration) time.Duration {
	wait := every - time.Duration(time.Now().UnixNano())%every
	if wait < every/16 {
		wait += every
	}
	return wait
}

// Earlier shortens a wait to the last of those moments within it, unless it is shorter than every.
func Earlier(wait, every time.Duration) time.Duration {
	if wait < every {
		return wait
	}
	return wait - (time.Duration(time.Now().UnixNano())+wait)%every
}

package pace

import (
	"math/rand/v2"
	"runtime"
	"time"
)

// Pause is what lies between two attempts of one thing: short at first, and each time twice as long as the last until it is
// Max, with jitter, so that those who began together do not go on in step. Set Min and Max before the first use. It
// belongs to one goroutine.
type Pause struct {
	Min, Max time.Duration
	last     time.Duration // without jitter; 0 = there was none
}

// Next gives the next one.
func (p *Pause) Next() time.Duration {
	p.last = min(max(2*p.last, p.Min), p.Max)
	return Jitter(p.last)
}

// Reset has the next one be as short as the first.
func (p *Pause) Reset() { p.last = 0 }

// Jitter spreads d over three quarters to all of it, so that nodes started together do not ask in step.
func Jitter(d time.Duration) time.Duration { return d*3/4 + rand.N(d/4+1) }

// Retry is the pause before another attempt where nothing tells that it will do better.
const Retry = 2 * time.Millisecond

// Retries are the pauses of a call that is tried again until it gets through: Retry at first. Where nothing gets better for long,
// thousands may be waiting for it.
func Retries() Pause { return Pause{Min: Retry, Max: 50 * Retry} }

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

// Yield is called by what answers from memory and never waits. Now and then it lets others run: Go takes the processor from
// who does not give it only after 10 ms, and with dozens of callers that read on and on a heartbeat would wait for all their
// turns, and the cell would elect another leader. One call in 64 gives way, so that a turn takes some 50 µs. With one in 256 an
// election was still seen.
func Yield() {
	if rand.Uint32()%64 == 0 {
		runtime.Gosched()
	}
}

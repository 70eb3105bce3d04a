package sqlfence_test

import (
	"math/rand/v2"
	"time"
)

// The drivers whose behavior fakesql imitates.
const (
	driverPgx   = "pgx"
	driverPq    = "lib/pq"
	driverMySQL = "mysql"
)

type disturbance string

const (
	noDisturbance disturbance = "none" // shows that the drawn loads succeed undisturbed
	slowWork      disturbance = "one work times out"
	slowHolder    disturbance = "the former holder keeps the row"
	burst         disturbance = "burst of calls"
	stall         disturbance = "the server stalls"
	failover      disturbance = "all connections die"
	failoverWork  disturbance = "all connections die in work that fails"
	longJobs      disturbance = "long jobs come before the short calls"
)

var disturbances = []disturbance{noDisturbance, slowWork, slowHolder, burst, stall, failover, failoverWork, longJobs}

// loadPlan is what one seed of TestDoKeepsRulesUnderRandomLoads draws. The fields are exported so
// that fmt prints the durations with their units.
type loadPlan struct {
	Driver                 string
	RoundTrip, ConnectTime time.Duration
	MaxOpen, MaxIdle       int // the pool begins with MaxIdle connections

	Workers int           // each calls Do in a loop; if 0, calls arrive whether or not others have returned
	Gap     time.Duration // the mean time between arrivals
	Jitter  time.Duration // how much the time between two arrivals may differ from Gap
	Timeout time.Duration // each call has between Timeout and Timeout+Spread
	Spread  time.Duration
	Cancels bool // a call ends by cancellation, and has no deadline

	ShortWork, LongWork  time.Duration // each work takes up to a fifth less
	LongEvery, FailEvery int64

	Disturbance disturbance
	Length      time.Duration // of the disturbance, if it has a length
}

// drawPlan draws a load that succeeds undisturbed in any order of its goroutines, because the seed
// does not decide that order. The database is slow, so that a seed needs few calls.
func drawPlan(random *rand.Rand, d disturbance) loadPlan {
	const ms = time.Millisecond
	p := loadPlan{
		Driver:      drawFrom(random, driverPgx, driverPgx, driverPq, driverMySQL),
		RoundTrip:   drawBetween(random, ms, 20*ms),
		ConnectTime: drawFrom(random, ms, 200*ms, 600*ms) + drawBetween(random, 0, 100*ms),
		MaxIdle:     drawFrom(random, 1, 2, 4, 25, 25, 100),
		Spread:      drawFrom(random, 0, 0, 0, 500*ms, 3*time.Second),
		Cancels:     random.IntN(8) == 0,
		ShortWork:   drawBetween(random, 5*ms, 80*ms),
		LongEvery:   2 + random.Int64N(4),
		FailEvery:   drawFrom[int64](random, 3, 17, 1000),
		Disturbance: d,
		Length:      drawBetween(random, time.Second, 7*time.Second),
	}
	p.LongWork = p.ShortWork + drawBetween(random, 0, drawFrom(random, 0, 100*ms, 300*ms))
	isRegular := random.IntN(3) == 0 // chance ends a backlog, so the most regular load is the hardest
	if isRegular {
		p.RoundTrip, p.ShortWork = drawBetween(random, 15*ms, 30*ms), drawBetween(random, 0, 5*ms)
		p.Spread, p.LongWork, p.MaxIdle = 0, p.ShortWork, drawFrom(random, 1, 2, 2)
	}
	if p.MaxIdle == 1 || random.IntN(2) == 0 {
		p.MaxOpen = p.MaxIdle
	} else {
		// A BEGIN can overtake the response to a COMMIT, and then needs a third connection. If the pool
		// kept closing that connection, connecting could make calls fail without any disturbance.
		p.MaxIdle = max(p.MaxIdle, 3)
	}

	roundTrips := 2 * p.RoundTrip // the other round trips overlap with the previous transaction
	if p.MaxOpen == 1 {
		roundTrips = 5 * p.RoundTrip
	}
	perCall := roundTrips + p.ShortWork + (p.LongWork-p.ShortWork)/time.Duration(p.LongEvery)
	slack := p.ConnectTime + p.LongWork + 5*p.RoundTrip
	switch {
	case isRegular:
		p.Gap, p.Timeout = 2*perCall, 2*slack+drawBetween(random, 0, time.Second)
	case random.IntN(5) < 3:
		perCall += p.RoundTrip // a turn takes one more if the previous transaction has ended
		p.Workers = 1 + random.IntN(int(2*time.Second/perCall))
		p.Timeout = time.Duration(p.Workers)*perCall + slack
	default:
		p.Gap = drawFrom[time.Duration](random, 2, 2, 5) * perCall
		p.Jitter = drawFrom(random, 0, p.Gap/2, p.Gap/2)
		p.Timeout = 2*slack + drawBetween(random, 0, time.Second)
	}
	return p
}

// keptConnections returns how many dead connections the driver may keep until the test ends.
func (p loadPlan) keptConnections() int {
	if p.Driver == driverPq && (p.Disturbance == failover || p.Disturbance == failoverWork) {
		return p.MaxIdle + 1 // one more may have been in use
	}
	return 0
}

// mustRecover reports whether none of the limits applies that the package documents.
func (p loadPlan) mustRecover() bool {
	if kept := p.keptConnections(); kept > 0 && (p.MaxOpen > 0 || kept > 4) {
		return false // lib/pq needs room in the pool, and over a second for each dead connection
	}
	// Do protects only calls with deadlines from a backlog that slow connecting keeps up.
	return !p.Cancels || p.ConnectTime < p.ShortWork/2 || p.Disturbance == noDisturbance
}

func drawFrom[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// drawBetween draws to the nanosecond, so that few events coincide and a seed mostly repeats its run.
func drawBetween(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)+1))
}

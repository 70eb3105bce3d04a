package twins

import (
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby"
)

// All distances are round trips, and are the same between any two hosts.
const (
	lan = time.Millisecond
	// maxWithDefaults is the longest distance that the default options support.
	maxWithDefaults = 300 * time.Millisecond
	// maxWithLongTimeouts is the longest distance that the options of setTimeouts support.
	maxWithLongTimeouts = 600 * time.Millisecond
)

// drawDistance returns whole milliseconds from 1 to limit. It prefers the distances that the default
// options support, because their timeouts are shorter in relation to a round trip.
func drawDistance(random *rand.Rand, limit time.Duration) time.Duration {
	if random.IntN(2) == 0 {
		limit = min(limit, maxWithDefaults)
	}
	return time.Duration(1+random.Int64N(limit.Milliseconds())) * time.Millisecond
}

// setTimeouts raises the timeouts if the distance needs it.
func setTimeouts(o *chubby.Options, distance time.Duration) {
	if distance > maxWithDefaults {
		o.HeartbeatTimeout, o.SessionLease = 2*time.Second, 40*time.Second
	}
}

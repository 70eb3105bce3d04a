package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

// A slow response temporarily lengthens the timeout for later responses, so that a busy node is not
// mistaken for a dead one.
func TestTimeoutFollowsRecentSlowResponses(t *testing.T) {
	// The timeout is four times the slowest recent response, kept between a minimum and a maximum.
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		p := NewAdaptiveTimeout(200*ms, 2000*ms)
		for i, step := range []struct{ after, answer, want time.Duration }{
			{0, 0, 200 * ms},
			{0, 50 * ms, 200 * ms},
			{0, 300 * ms, 1200 * ms},
			{4000 * ms, 100 * ms, 1200 * ms},
			{500 * ms, 0, 400 * ms}, // the 300 ms response is forgotten, but the 100 ms one counts
			{0, time.Hour, 2000 * ms},
			{4500 * ms, 0, 200 * ms},
			{0, 300 * ms, 1200 * ms},
			{24 * time.Hour, 0, 200 * ms},
		} {
			time.Sleep(step.after)
			p.Observe(step.answer)
			if got := p.Timeout(); got != step.want {
				t.Errorf("step %d: timeout %v, want %v", i, got, step.want)
			}
		}
	})
}

package hook

import (
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
)

// JumpClock is the clock of a bubble that can jump ahead of it. Its timers do not jump.
type JumpClock struct {
	clock.Clock
	mu    sync.Mutex
	ahead time.Duration
	next  time.Duration // added to ahead once the clock has been read
}

func (c *JumpClock) Boot() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.Clock.Boot() + c.ahead
	c.ahead, c.next = c.ahead+c.next, 0
	return now
}

func (c *JumpClock) Mono() time.Duration { return c.Boot() }

// Jump has the clock jump ahead.
func (c *JumpClock) Jump(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead += d
}

// JumpAfterReading makes the clock jump as soon as somebody has read it.
func (c *JumpClock) JumpAfterReading(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.next = d
}

package hook

import (
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/clock"
)

// JumpClock wraps the clock of a synctest bubble, and lets a test move its readings ahead. Its
// timers do not jump.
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

// Jump moves the clock ahead by d.
func (c *JumpClock) Jump(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead += d
}

// JumpAfterReading moves the clock ahead by d right after its next reading.
func (c *JumpClock) JumpAfterReading(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.next = d
}

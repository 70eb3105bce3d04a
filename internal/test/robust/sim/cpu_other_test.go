//go:build !unix

package sim

import "time"

var started = time.Now()

// spent is the time since the start, where the processor time of this process cannot be had.
func spent() time.Duration { return time.Since(started) }

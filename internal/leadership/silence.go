package leadership

import "time"

// Silence is for how long the cell has heard nothing of a session when it ends it, at least. lease is the session's, in
// milliseconds.
func Silence(lease uint64) time.Duration { return cellLease(millis(lease)) }

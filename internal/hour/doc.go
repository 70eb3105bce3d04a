// Package hour remembers the last hour of a node: what happened, and how much was written and how long that took.
//
// Everything is in rings with a bound: 64 [Events] about the cell and its members, 192 with names of locks and sessions, and the
// [Writes] of 61 minutes. That is about 70 KiB, however much happens. It knows nothing of a cell and has no goroutine.
package hour

// Package robust holds the long tests of chubby: cells that are simulated, killed, attacked, overloaded and given damaged
// disks. It is a module of its own, so that nothing of it, and of what it needs, reaches who imports chubby.
//
// docs/internals/testing.md says what runs, with which command, and what it has found.
package robust

// Package world describes a cell's links, disks and job, and works out how long its calls may take.
package world

import (
	"cmp"
	"time"
)

// Host is a machine. Hosts 0 to 4 run the members.
type Host int

// The hosts that have a role.
const (
	Leader   Host = 0 // is asked to be the Raft leader before the job begins
	Follower Host = 1
	Victim   Host = 2 // the only host that is ever down or behind an MTU black hole
	Remote   Host = 5 // runs the remote client
)

// Fault is what happens to the Victim.
type Fault string

// The values of World.Fault.
const (
	NoFault       Fault = "none"
	StaysDown     Fault = "down"
	ReturnsMidway Fault = "returns-midway" // it is down for the first half of the job
	ReturnsAfter  Fault = "returns-after"  // it is down until the job is done
	Hole          Fault = "hole"           // from the job on, it loses the large packets that it sends
)

// World has a value for each dimension.
type World struct {
	Seed int // what the world was drawn from
	Play int // chooses the lost packets, the timing and, under replay, the order of goroutines

	Members  int
	Diskless bool
	Secret   bool // adds round trips to each handshake
	Regional bool // a HeartbeatTimeout of 1 s and a SessionLease of 30 s

	RoundTrip    time.Duration
	FarRoundTrip time.Duration // the round trip to FarHost, if it is longer
	FarHost      Host
	NearHost     Host            // the member that is nearest to the remote client
	Kbit         int             // the rate of each host's uplink
	HostKbit     [Remote + 1]int // overrides Kbit unless it is 0
	Queue        time.Duration   // the length of each uplink's queue
	Jitter       time.Duration
	LossPerMille int
	Flush        time.Duration
	HostFlush    [Remote]time.Duration // overrides Flush unless it is 0
	Fault        Fault

	Hiccup     bool // before the job, the Follower needs one retransmission on each connection
	Writer     Host
	Writers    int // see Concurrency
	ValueBytes int
	Mixed      bool          // the first half of the values are empty
	Length     time.Duration // see Writes
	Prober     Host
	Probe      Step // one of Probes, or AllProbes
	Relapses   int  // how often a Hole at the NearHost heals and returns after the job
}

// StopsVictim reports whether the Victim is down when the job begins.
func (w World) StopsVictim() bool { return w.Fault != NoFault && w.Fault != Hole }

// KbitOf returns the rate of a host's uplink.
func (w World) KbitOf(h Host) int { return cmp.Or(w.HostKbit[h], w.Kbit) }

// FlushOf returns how long a member's disk takes for a write.
func (w World) FlushOf(h Host) time.Duration {
	if w.Diskless {
		return 0
	}
	return cmp.Or(w.HostFlush[h], w.Flush)
}

// RoundTripBetween returns the round trip between two hosts while their links are idle.
func (w World) RoundTripBetween(a, b Host) time.Duration {
	trip := w.RoundTrip
	if a == w.FarHost || b == w.FarHost {
		trip = max(trip, w.FarRoundTrip)
	}
	if max(a, b) == Remote && min(a, b) != w.NearHost {
		trip += 2 * time.Millisecond
	}
	return trip
}

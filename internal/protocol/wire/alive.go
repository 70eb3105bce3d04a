package wire

import "time"

// Alive is what a frame of TypeAlive says in its id.
type Alive struct {
	// MayIdle offers to omit keepalives while the stream is idle.
	MayIdle bool
	// SetsInterval asks the Raft leader for one heartbeat in each Interval, or for the full rate if
	// Interval is 0. Interval is sent in whole milliseconds, of which there are at most 65,535.
	SetsInterval bool
	Interval     time.Duration
}

const (
	aliveMayIdle       = 1 << 0
	aliveSetsInterval  = 1 << 1
	aliveIntervalShift = 16
)

// ID returns the id of the frame.
func (a Alive) ID() uint64 {
	id := uint64(uint16(a.Interval.Milliseconds())) << aliveIntervalShift
	if a.MayIdle {
		id |= aliveMayIdle
	}
	if a.SetsInterval {
		id |= aliveSetsInterval
	}
	return id
}

// AliveOf decodes the id of a frame. It ignores bits that it does not know.
func AliveOf(id uint64) Alive {
	return Alive{
		MayIdle:      id&aliveMayIdle != 0,
		SetsInterval: id&aliveSetsInterval != 0,
		Interval:     time.Duration(uint16(id>>aliveIntervalShift)) * time.Millisecond,
	}
}

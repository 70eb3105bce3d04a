package wire

import (
	"testing"
	"time"
)

// The ids of keepalive frames keep their released bits.
func TestAliveIDs(t *testing.T) {
	for id, alive := range map[uint64]Alive{
		0:            {},
		1:            {MayIdle: true},
		2:            {SetsInterval: true},
		1000<<16 | 2: {SetsInterval: true, Interval: time.Second},
	} {
		if AliveOf(id) != alive || alive.ID() != id {
			t.Errorf("%#x decodes to %+v, and %+v encodes to %#x", id, AliveOf(id), alive, alive.ID())
		}
	}
}

// Every id decodes to a value that survives a round trip, so later releases can add bits.
func FuzzAliveOf(f *testing.F) {
	f.Add(^uint64(0))
	f.Fuzz(func(t *testing.T, id uint64) {
		if a := AliveOf(id); a.Interval < 0 || AliveOf(a.ID()) != a {
			t.Errorf("%#x decodes to %+v", id, a)
		}
	})
}

package state

import (
	"bytes"
	"testing"
)

// AtLevel keeps TTLs and the cell's time for feature level 4, and serves level 3 only if no file has a TTL.
func TestAtLevelKeepsTTLsFromLevelFour(t *testing.T) {
	s := newScript(t)
	for _, line := range []string{"raise 5", "create /t x ttl=60000", "pass 5000 99"} {
		s.run(line)
	}
	readAt := func(level uint32) (*State, error) {
		lower, err := s.m.State().AtLevel(level)
		if err != nil {
			return nil, err
		}
		return Read(bytes.NewReader(snapshot(t, lower)))
	}
	if got, err := readAt(4); err != nil || got.level != 4 || got.Timed() != 1 || got.time != 5000 {
		t.Errorf("got %+v and %v, want level 4 with the TTL and the time", got, err)
	}
	if _, err := s.m.State().AtLevel(3); err == nil {
		t.Error("level 3 gets a file with a TTL")
	}
	s.run("delete /t")
	if got, err := readAt(3); err != nil || got.level != 3 {
		t.Errorf("got %+v and %v, want level 3", got, err)
	}
}

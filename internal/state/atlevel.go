package state

import "fmt"

// The feature levels between which AtLevel knows all differences of a snapshot. A release that adds
// a level must say in AtLevel what older ones cannot hold, and then raise lowerFrom.
const (
	lowerFrom = 5
	lowerTo   = 2 // no client below this level asks for backups
)

// AtLevel returns the state in a form whose snapshot a release of the given feature level reads. It
// has the same contents, and is only for WriteTo. The error says what that level has no place for.
func (s *State) AtLevel(level uint32) (*State, error) {
	switch {
	case uint64(level) >= s.level:
		return s, nil
	case s.level > lowerFrom || level < lowerTo:
		return nil, fmt.Errorf("the cell uses feature level %d, which has no form for level %d", s.level, level)
	case level < levelTTL && s.Timed() > 0:
		return nil, fmt.Errorf("feature level %d knows no TTLs, and the cell has files with one (%d)", level, s.Timed())
	}
	lower := *s
	lower.level = uint64(level)
	if level < levelTTL {
		lower.time = 0 // only the ends of TTLs refer to the cell's time
	}
	return &lower, nil
}

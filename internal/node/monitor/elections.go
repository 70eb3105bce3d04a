package monitor

import (
	"maps"
	"sync"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/protocol/candidacy"
	"github.com/chubbygo/chubby/internal/state"
)

const (
	// An election flaps if it has had more than flapLeaders leaders within flapMinutes.
	flapLeaders = 10
	flapMinutes = 10
	// maxCountedElections bounds the elections whose leaders are counted at the same time.
	maxCountedElections = 1000

	// The registrations of an election are shown if one listing holds them, as for the candidates
	// themselves.
	maxSurveyedRegistrations     = 8192
	maxSurveyedRegistrationBytes = 1 << 20
)

// leaderCounts counts the new leaders of each election in the last flapMinutes.
type leaderCounts struct {
	mu     sync.Mutex
	minute int64 // since 1970; no count is of a later one
	byPath map[string]*[flapMinutes]int32
}

// advance forgets the minutes that are too old. The caller holds mu.
func (c *leaderCounts) advance(now time.Time) {
	minute := now.Unix() / 60
	if minute == c.minute {
		return
	}
	if minute < c.minute || minute-c.minute >= flapMinutes { // also if the clock jumped backwards
		c.byPath = nil
	}
	maps.DeleteFunc(c.byPath, func(_ string, counts *[flapMinutes]int32) bool {
		for m := c.minute + 1; m <= minute; m++ {
			counts[m%flapMinutes] = 0
		}
		return *counts == [flapMinutes]int32{}
	})
	c.minute = minute
}

func (c *leaderCounts) add(path string, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance(now)
	if c.byPath == nil {
		c.byPath = make(map[string]*[flapMinutes]int32)
	}
	if c.byPath[path] == nil && len(c.byPath) < maxCountedElections {
		c.byPath[path] = new([flapMinutes]int32)
	}
	if counts := c.byPath[path]; counts != nil {
		counts[c.minute%flapMinutes]++
	}
}

// flapping returns the number of leaders of each election that flaps.
func (c *leaderCounts) flapping(now time.Time) map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance(now)
	found := make(map[string]int)
	for path, counts := range c.byPath {
		sum := 0
		for _, n := range counts {
			sum += int(n)
		}
		if sum > flapLeaders {
			found[path] = sum
		}
	}
	return found
}

// surveyElections adds the candidates and the elections that flap to s.
func (m *Monitor) surveyElections(s *Survey, root *state.State) {
	s.Flapping = m.elected.flapping(time.Now())
	maps.DeleteFunc(s.Flapping, func(path string, _ int) bool { return !root.Public(path) })
	s.Candidates = make(map[string]*candidacy.Election)
	for _, l := range s.Locks {
		dir := candidacy.Dir(l.Path)
		if !l.Election || !root.Public(dir) {
			continue
		}
		files, more, _ := root.ListPart("*", dir, "", maxSurveyedRegistrations, maxSurveyedRegistrationBytes)
		if len(files) == 0 || more {
			continue
		}
		lock := candidacy.Lock{Generation: l.Generation, Waiters: l.Waiters}
		if l.Mode == fence.Exclusive {
			lock.Leader = l.Holders[0].Session
		}
		e := candidacy.NewElection(l.Path, lock, files)
		e.CountOthers(func(session uint64) bool { return root.WaitersOf(l.Path, session) > 0 })
		s.Candidates[l.Path] = e
	}
}

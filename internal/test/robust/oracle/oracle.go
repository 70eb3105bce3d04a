// Package oracle checks recorded observations of a cell. Each oracle is a pure function of a
// recording. It returns a sentence for each violation, and nothing if there is none. The names O1
// to O8 are those of ../sim/README.md.
//
// Times are durations since the start of the recording, on one clock that all recorders share.
package oracle

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Holding is one grant of a lock, as its holder saw it.
type Holding struct {
	Who, Path  string
	Shared     bool
	Epoch      uint64
	Generation uint64
	Called     time.Duration // when the lock call began
	Granted    time.Duration // when the lock call returned
	// Alive is when the holder last saw the lock's context alive while its clock was reliable, or 0
	// if it never did.
	Alive time.Duration
}

func (h Holding) String() string {
	mode := "exclusive"
	if h.Shared {
		mode = "shared"
	}
	return fmt.Sprintf("%s %s of %s, generation %d, from %v, alive at %v", mode, h.Path, h.Who, h.Generation, h.Granted, h.Alive)
}

// Exclusion is O3: an exclusive holder and another holder of the same lock never believe at the
// same time that they hold it. A holder that sees its context alive has held the lock ever since
// the grant.
func Exclusion(list []Holding) (wrong []string) {
	list = slices.DeleteFunc(slices.Clone(list), func(h Holding) bool { return h.Alive < h.Granted || h.Alive == 0 })
	slices.SortStableFunc(list, func(a, b Holding) int { return cmp.Compare(a.Granted, b.Granted) })
	longest := make(map[string]Holding)   // by path: the holder that believed until the latest time that it held the lock
	exclusive := make(map[string]Holding) // the same, among exclusive holders
	for _, h := range list {
		before := longest[h.Path]
		if h.Shared {
			before = exclusive[h.Path]
		}
		if before.Alive > h.Granted {
			wrong = append(wrong, fmt.Sprintf("O3: held at once: %v; and %v", before, h))
		}
		if h.Alive > longest[h.Path].Alive {
			longest[h.Path] = h
		}
		if !h.Shared && h.Alive > exclusive[h.Path].Alive {
			exclusive[h.Path] = h
		}
	}
	return wrong
}

// Generations is O4: of two consecutive grants of a path, the later one has the greater generation.
// Shared holders may have the same generation.
func Generations(list []Holding) (wrong []string) {
	byPath := make(map[string][]Holding)
	for _, h := range list {
		byPath[h.Path] = append(byPath[h.Path], h)
	}
	compare := func(a, b Holding) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Generation, b.Generation))
	}
	for _, holdings := range byPath {
		called := slices.SortedFunc(slices.Values(holdings), func(a, b Holding) int { return cmp.Compare(a.Called, b.Called) })
		granted := slices.SortedFunc(slices.Values(holdings), func(a, b Holding) int { return cmp.Compare(a.Granted, b.Granted) })
		// The newest grant and the newest exclusive grant that completed before the next call
		// began.
		var newest, exclusive Holding
		for _, h := range called {
			for len(granted) > 0 && granted[0].Granted < h.Called {
				if g := granted[0]; compare(g, newest) > 0 {
					newest = g
				}
				if g := granted[0]; !g.Shared && compare(g, exclusive) > 0 {
					exclusive = g
				}
				granted = granted[1:]
			}
			switch {
			case newest.Path == "":
			case compare(h, newest) < 0, compare(h, newest) == 0 && (!h.Shared || !newest.Shared), exclusive.Path != "" && compare(h, exclusive) <= 0:
				wrong = append(wrong, fmt.Sprintf("O4: the generation does not grow: %v; then %v, called at %v", newest, h, h.Called))
			}
		}
	}
	return wrong
}

// Access is one request to a counter that is protected by a fence. Accesses are listed in arrival
// order.
type Access struct {
	Path       string
	Generation uint64
	Write      bool // true for a write of Value, false for a read that returned Value
	Refused    bool
	Value      int
}

// Fenced is O2: the resource rejects exactly the requests whose fencing token is older than one
// that it has seen, so no read-modify-write increment overwrites another.
func Fenced(list []Access) (wrong []string) {
	newest, value := make(map[string]uint64), make(map[string]int)
	for i, a := range list {
		old := a.Generation < newest[a.Path]
		switch {
		case old != a.Refused:
			wrong = append(wrong, fmt.Sprintf("O2: request %d, %+v, after generation %d was shown", i, a, newest[a.Path]))
		case a.Refused:
		case a.Write && a.Value != value[a.Path]+1:
			wrong = append(wrong, fmt.Sprintf("O2: request %d, %+v, undoes steps: %d were made", i, a, value[a.Path]))
		case !a.Write && a.Value != value[a.Path]:
			wrong = append(wrong, fmt.Sprintf("O2: request %d, %+v, reads what is not there: %d steps were made", i, a, value[a.Path]))
		}
		if !a.Refused {
			newest[a.Path] = max(newest[a.Path], a.Generation)
			if a.Write {
				value[a.Path] = a.Value
			}
		}
	}
	return wrong
}

// Count records the outcomes of increments of one file, and its final value.
type Count struct {
	Path    string
	Answers []int64 // the results of the acknowledged increments
	Perhaps int     // the number of increments with an unknown outcome
	End     int64
}

// Once is O5: every acknowledged call took effect exactly once, every uncertain call at most once,
// and no other call took effect.
func Once(c Count) (wrong []string) {
	seen := make(map[int64]bool)
	for _, a := range c.Answers {
		if seen[a] || a < 1 || a > c.End {
			wrong = append(wrong, fmt.Sprintf("O5: %s: two steps were told %d, or it is beyond the end, %d", c.Path, a, c.End))
		}
		seen[a] = true
	}
	if done := int64(len(c.Answers)); c.End < done || c.End > done+int64(c.Perhaps) {
		wrong = append(wrong, fmt.Sprintf("O5: %s stands at %d after %d steps and %d uncertain ones", c.Path, c.End, done, c.Perhaps))
	}
	return wrong
}

// Sight is one observation of a node's state.
type Sight struct {
	Node        string
	Epoch       uint64
	Index, Hash uint64
}

// States is O7: nodes that have applied the same log entries have the same state.
func States(list []Sight) (wrong []string, compared int) {
	type place struct{ epoch, index uint64 }
	first := make(map[place]Sight)
	for _, s := range list {
		f, known := first[place{s.Epoch, s.Index}]
		switch {
		case !known:
			first[place{s.Epoch, s.Index}] = s
		case f.Hash != s.Hash:
			wrong = append(wrong, fmt.Sprintf("O7: at index %d %s has hash %x, and %s %x", s.Index, f.Node, f.Hash, s.Node, s.Hash))
		case f.Node != s.Node:
			compared++
		}
	}
	return wrong, compared
}

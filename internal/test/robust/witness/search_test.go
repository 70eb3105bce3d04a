package witness

import (
	"flag"
	"fmt"
	"hash/maphash"
	"strings"
	"testing"
)

var (
	full = flag.Bool("full", false, "search the large worlds, too")
	most = flag.Int("most", 150_000_000, "states at most, which takes 24 bytes for each")
)

// outcome is the result of a search.
type outcome struct {
	states, steps int
	whole         bool   // the search covered every state
	wrong         string // the violation and the steps that lead to it; "" = none
}

var seed = maphash.MakeSeed()

func sum(w world) uint64 { return maphash.Comparable(seed, w) | 1 }

// table stores a 63-bit hash of each state and of its predecessor. Among a hundred million states,
// the chance of a collision is 1 in 2000.
type table struct {
	key, from []uint64
	n         int
}

func newTable(n int) *table { return &table{key: make([]uint64, n), from: make([]uint64, n)} }

func (t *table) add(k, from uint64) bool {
	if 4*t.n > 3*len(t.key) {
		old := *t
		*t = *newTable(2 * len(old.key))
		for i, k := range old.key {
			if k != 0 {
				t.add(k, old.from[i])
			}
		}
	}
	i := t.slot(k)
	if t.key[i] == k {
		return false
	}
	t.key[i], t.from[i] = k, from
	t.n++
	return true
}

func (t *table) slot(k uint64) int {
	i := int(k>>1) & (len(t.key) - 1)
	for t.key[i] != 0 && t.key[i] != k {
		i = (i + 1) & (len(t.key) - 1)
	}
	return i
}

// search visits all reachable states breadth first, and stops at the first violation.
func search(m model) (o outcome) {
	seen := newTable(1 << 18)
	begin := first()
	seen.add(sum(begin), 0)
	for now := []world{begin}; len(now) > 0; {
		var later []world
		for _, w := range now {
			here, bad := sum(w), uint64(0)
			m.next(w, func(to world, _ string, _ int) {
				o.steps++
				k := sum(to)
				if !seen.add(k, here) {
					return
				}
				later = append(later, to)
				if to.broken != 0 && bad == 0 {
					bad, o.wrong = k, broken[to.broken]
				}
			})
			o.states = seen.n
			if bad != 0 {
				o.wrong += way(m, seen, bad)
				return o
			}
			if seen.n > *most {
				return o
			}
		}
		now = later
	}
	o.whole = true
	return o
}

// way describes the steps that lead to a state.
func way(m model, seen *table, bad uint64) string {
	var path []uint64
	for k := bad; k != 0; k = seen.from[seen.slot(k)] {
		path = append(path, k)
	}
	var b strings.Builder
	here := first()
	for i := len(path) - 2; i >= 0; i-- {
		there, found := here, false
		m.next(here, func(to world, text string, who int) {
			if !found && sum(to) == path[i] {
				there, found = to, true
				fmt.Fprintf(&b, "\n  %-60s %v", strings.ReplaceAll(text, "$", string(names[who])), to)
			}
		})
		here = there
	}
	return b.String()
}

// check searches m and requires the violation want, or no violation if want is "".
func check(t *testing.T, m model, want string) {
	t.Helper()
	o := search(m)
	t.Logf("%d states, %d steps", o.states, o.steps)
	if want != "" {
		t.Log(o.wrong)
	}
	switch {
	case want == "" && o.wrong != "":
		t.Error(o.wrong)
	case want != "" && !strings.HasPrefix(o.wrong, want):
		t.Errorf("found %q, want %q", o.wrong, want)
	case want == "" && !o.whole:
		t.Errorf("more than %d states; see -most", *most)
	}
}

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

// outcome is what a search came to.
type outcome struct {
	states, steps int
	whole         bool   // nothing was left out
	wrong         string // with the way there; "" = nothing
}

var seed = maphash.MakeSeed()

func sum(w world) uint64 { return maphash.Comparable(seed, w) | 1 }

// table keeps 63 bits of each state, and of the one before it: of a hundred million states two
// share theirs with a chance of 1 in 2000.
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

// search walks through all states that can be reached, nearest first, and stops at a broken one.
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

// way tells how a state comes about.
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

// check searches m, and compares with what is expected of it: "" for nothing wrong.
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

package fresh

import (
	"fmt"
	"hash/maphash"
	"strings"
	"testing"
)

// model is a state machine that is small enough to search exhaustively. S is the type of its
// states.
type model[S comparable] interface {
	first() S
	// next calls emit for each state that is one step from s, and says whether that step is a
	// fault.
	next(s S, emit emit[S])
	bad(s S) string // the safety violation in s, or ""
	good(s S) bool  // whether s is a goal; every state must be able to reach a goal without further faults
	show(s S) string
}

// emit receives a successor state and a description of the step. In text, $i and $j stand for the
// pods with the indexes i and j.
type emit[S comparable] func(to S, fault bool, text string, i, j int)

// outcome is the result of a search.
type outcome struct {
	states, steps int
	whole         bool   // the search covered every state
	wrong         string // the violation and the steps that lead to it; "" = none
}

// search visits the reachable states breadth first, up to the limit most, and stops at a bad state.
// If there is none, it looks for a stuck state, from which no good state can be reached without
// another fault.
func search[S comparable](m model[S], most int) (o outcome) {
	seen := visited[S]{seed: maphash.MakeSeed(), number: make(map[uint64]int32)}
	seen.find(m.first())
	parent := []int32{-1}
	var from, to []int32 // the steps that are not faults
	for at := int32(0); int(at) < len(seen.states); at++ {
		if len(seen.states) > most {
			o.states = len(seen.states)
			return o
		}
		if b := m.bad(seen.states[at]); b != "" {
			o.wrong = b + way(m, seen.states, parent, at)
			return o
		}
		m.next(seen.states[at], func(s S, fault bool, _ string, _, _ int) {
			o.steps++
			n, fresh := seen.find(s)
			if fresh {
				parent = append(parent, at)
			}
			if !fault {
				from, to = append(from, at), append(to, n)
			}
		})
	}
	o.states, o.whole = len(seen.states), true
	if stuck := trapped(m, seen.states, from, to); stuck >= 0 {
		o.wrong = "stuck for ever" + way(m, seen.states, parent, stuck)
	}
	return o
}

// visited numbers the states that were reached. It indexes them by hash, because a map keyed by
// state would store each state twice.
type visited[S comparable] struct {
	states []S
	seed   maphash.Seed
	number map[uint64]int32
}

// find returns the number of s. If s is new, find adds it and reports true.
func (v *visited[S]) find(s S) (n int32, fresh bool) {
	for hash := maphash.Comparable(v.seed, s); ; hash++ {
		n, known := v.number[hash]
		switch {
		case !known:
			n = int32(len(v.states))
			v.number[hash], v.states = n, append(v.states, s)
			return n, true
		case v.states[n] == s:
			return n, false
		}
	}
}

// trapped returns the first state from which no good state is reachable, or -1.
func trapped[S comparable](m model[S], states []S, from, to []int32) int32 {
	// The predecessors of state s are back[begin[s]:begin[s+1]].
	begin := make([]int32, len(states)+1)
	for _, s := range to {
		begin[s+1]++
	}
	for i := range states {
		begin[i+1] += begin[i]
	}
	back, filled := make([]int32, len(to)), make([]int32, len(states))
	for i, s := range to {
		back[begin[s]+filled[s]] = from[i]
		filled[s]++
	}
	free := make([]bool, len(states))
	var queue []int32
	reach := func(s int32) {
		if !free[s] {
			free[s] = true
			queue = append(queue, s)
		}
	}
	for i, s := range states {
		if m.good(s) {
			reach(int32(i))
		}
	}
	for len(queue) > 0 {
		s := queue[len(queue)-1]
		queue = queue[:len(queue)-1]
		for _, before := range back[begin[s]:begin[s+1]] {
			reach(before)
		}
	}
	for i := range free {
		if !free[i] {
			return int32(i)
		}
	}
	return -1
}

// way describes the steps that lead to a state.
func way[S comparable](m model[S], states []S, parent []int32, at int32) string {
	var path []int32
	for ; at > 0; at = parent[at] {
		path = append(path, at)
	}
	var b strings.Builder
	here := states[0]
	for i := len(path) - 1; i >= 0; i-- {
		there, told := states[path[i]], false
		m.next(here, func(s S, _ bool, text string, i, j int) {
			if s == there && !told {
				told = true
				fmt.Fprintf(&b, "\n  %-60s %s", strings.NewReplacer("$i", pods[i], "$j", pods[j]).Replace(text), m.show(s))
			}
		})
		here = there
	}
	return b.String()
}

var pods = [...]string{"a", "b", "c", "d", "e"}

// check searches m and requires the violation want, or no violation if want is "".
func check[S comparable](t *testing.T, m model[S], want string) {
	t.Helper()
	o := search(m, *most)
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

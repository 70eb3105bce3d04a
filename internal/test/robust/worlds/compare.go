package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

// comparer finds the worlds that have become worse from one version of chubby to another.
type comparer struct{ before, after player }

func (c comparer) judge(ctx context.Context, w world.World) (verdict, string, error) {
	var before, after plays
	var found []string
	for range 1 + confirmations {
		a, err := c.before.play(ctx, w)
		if err != nil {
			return crashed, "", fmt.Errorf("the commit of -against: %w", err)
		}
		b, err := c.after.play(ctx, w)
		if err != nil {
			return crashed, "", err
		}
		before, after = append(before, a), append(after, b)
		if found = regressions(before, after); len(found) == 0 {
			return good, fmt.Sprint(before[0], " | ", after[0]), nil
		}
		w.Play++
	}
	return worse, strings.Join(found, ", "), nil
}

// margins returns the figures to compare, and by how much each must exceed twice its old value.
func margins() map[world.Figure]float64 {
	m := map[world.Figure]float64{
		world.Form.Longest():    3,
		world.Job.Longest():     0.1,
		world.CatchUp.Longest(): 0.5,
		world.Relapse.Longest(): 5,
		world.Elections:         2,
		world.Jeopardy:          0,
		world.Megabytes:         1,
	}
	for _, probe := range world.Plain().Probes() {
		m[probe.Mean()] = 0.02
	}
	return m
}

// regressions reports new failures in half of the plays, or else the figures whose median has doubled and
// whose ranges are apart.
func regressions(before, after plays) (found []string) {
	if a, b := before.failures(), after.failures(); 2*(len(b)-len(a)) >= len(after) {
		return []string{fmt.Sprintf("failures %v -> %v", a, b)}
	}
	margins := margins()
	for _, name := range slices.Sorted(maps.Keys(margins)) {
		a, b := before.sorted(name), after.sorted(name)
		if len(a) == 0 || len(b) == 0 {
			continue
		}
		was, is := a[len(a)/2], b[len(b)/2]
		if is > 2*was+margins[name] && slices.Min(b) > slices.Max(a) {
			found = append(found, fmt.Sprintf("%s %.3g -> %.3g", name, was, is))
		}
	}
	return found
}

// plays has the results of one world with one version of chubby.
type plays []world.Result

// sorted returns a figure of each play that has passed.
func (p plays) sorted(name world.Figure) (values []float64) {
	for _, r := range p {
		if r.Failed == "" {
			values = append(values, r.Figures[name])
		}
	}
	slices.Sort(values)
	return values
}

func (p plays) failures() (steps []world.Step) {
	for _, r := range p {
		if r.Failed != "" {
			steps = append(steps, r.Failed)
		}
	}
	return steps
}

package main

import (
	"context"
	"errors"
	"testing"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

// script is a player with a letter for each play: p passes, s passes slowly, f fails, and c crashes.
type script string

func (s script) play(_ context.Context, w world.World) (world.Result, error) {
	result := world.Result{Figures: map[world.Figure]float64{world.Job.Longest(): 1}}
	switch s[w.Play] {
	case 's':
		result.Figures[world.Job.Longest()] = 3
	case 'f':
		result.Failed = world.Job
	case 'c':
		return result, errors.New("the process has crashed")
	}
	return result, nil
}

// A bad play makes a bad verdict only if further plays confirm it, but a crash counts at once.
func TestVerdicts(t *testing.T) {
	for _, c := range []struct {
		name  string
		judge judge
		want  verdict
	}{
		{"passes", checker{script("p")}, good},
		{"passes at last", checker{script("fffffp")}, unlucky},
		{"always fails", checker{script("ffffff")}, failed},
		{"crashes", checker{script("fc")}, crashed},
		{"is unchanged", comparer{script("p"), script("p")}, good},
		{"is faster", comparer{script("s"), script("p")}, good},
		{"is slower", comparer{script("pppppp"), script("ssssss")}, worse},
		{"is slower once", comparer{script("pp"), script("sp")}, good},
		{"is slower or fails", comparer{script("pppppp"), script("sfssss")}, worse},
		{"fails in half of the plays", comparer{script("pppppp"), script("fpfpfp")}, worse},
		{"fails once", comparer{script("ppp"), script("fpp")}, good},
		{"has failed before", comparer{script("f"), script("f")}, good},
	} {
		got, details, err := c.judge.judge(t.Context(), world.Plain())
		if err != nil {
			got = crashed
		}
		if got != c.want {
			t.Errorf("a world that %s: got %s (%s), want %s", c.name, got, details, c.want)
		}
	}
}

package main

import (
	"context"
	"fmt"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

// A judge plays a world as often as it needs for a verdict. Calls may overlap.
type judge interface {
	judge(context.Context, world.World) (v verdict, details string, err error)
}

type verdict string

const (
	good    verdict = "ok"
	unlucky verdict = "unlucky" // a play failed, but another passed
	failed  verdict = "FAIL"
	worse   verdict = "WORSE"
	crashed verdict = "CRASH"
)

func (v verdict) isBad() bool { return v != good && v != unlucky }

// confirmations is how many more plays a suspect gets, each with other lost packets and other timing.
// Replay alone would not keep a verdict stable, because any change to chubby reorders the goroutines.
const confirmations = 5

// checker fails a world if all of its plays fail.
type checker struct{ player }

func (c checker) judge(ctx context.Context, w world.World) (verdict, string, error) {
	first, err := c.play(ctx, w)
	if err != nil || first.Failed == "" {
		return good, first.String(), err
	}
	for range confirmations {
		w.Play++
		again, err := c.play(ctx, w)
		if err != nil || again.Failed == "" {
			return unlucky, fmt.Sprintf("%v | play %d passed", first, w.Play), err
		}
	}
	return failed, first.String(), nil
}

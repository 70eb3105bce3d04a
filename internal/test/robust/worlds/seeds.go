package main

import (
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

var (
	//go:embed short.txt
	shortList string
	//go:embed known.txt
	knownFailures string
)

const (
	longList = "1-1000"
	maxRange = 100_000 // more seeds are probably a typing mistake
)

// chooseWorlds returns the worlds that the flags -seeds and -set ask for.
func chooseWorlds(list, changes string) ([]world.World, error) {
	var except string
	switch list {
	case "short":
		list = shortList
	case "long":
		list, except = longList, knownFailures
	}
	seeds, err := parseSeeds(list)
	if err != nil {
		return nil, err
	}
	skipped, err := parseSeeds(except)
	if err != nil {
		return nil, fmt.Errorf("known.txt: %w", err)
	}
	var worlds []world.World
	for _, seed := range seeds {
		if slices.Contains(skipped, seed) {
			continue
		}
		w := world.Plain()
		if seed != 0 {
			w = world.Draw(seed)
		}
		if w, err = w.With(changes); err != nil {
			return nil, err
		}
		worlds = append(worlds, w)
	}
	if len(worlds) == 0 {
		return nil, errors.New("-seeds names no seed")
	}
	return worlds, nil
}

// parseSeeds reads numbers and ranges. A # begins a comment.
func parseSeeds(text string) ([]int, error) {
	var seeds []int
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		for field := range strings.FieldsSeq(line) {
			from, to, isRange := strings.Cut(field, "-")
			if !isRange {
				to = from
			}
			first, firstErr := strconv.Atoi(from)
			last, lastErr := strconv.Atoi(to)
			if firstErr != nil || lastErr != nil || last < first || last-first >= maxRange {
				return nil, fmt.Errorf("%q is neither a seed nor a range of up to %d seeds", field, maxRange)
			}
			for i := range last - first + 1 {
				seeds = append(seeds, first+i)
			}
		}
	}
	return seeds, nil
}

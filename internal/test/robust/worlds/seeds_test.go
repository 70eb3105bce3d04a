package main

import (
	"slices"
	"testing"
)

func TestParseSeeds(t *testing.T) {
	got, err := parseSeeds("1-3 7 # 8\n9")
	if want := []int{1, 2, 3, 7, 9}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
	for _, text := range []string{"x", "3-1", "-1", "1-", "1-999999999"} {
		if _, err := parseSeeds(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

func TestListsOmitKnownFailures(t *testing.T) {
	known, err := parseSeeds(knownFailures)
	if err != nil {
		t.Fatal(err)
	}
	for _, list := range []string{"short", "long"} {
		worlds, err := chooseWorlds(list, "")
		if err != nil {
			t.Fatal(err)
		}
		for _, w := range worlds {
			if slices.Contains(known, w.Seed) {
				t.Errorf("the %s list has the known failure %d", list, w.Seed)
			}
		}
	}
}

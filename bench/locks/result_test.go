//go:build linux

package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

// From the recorded lock states of two clients, the benchmark computes how long both believed that
// they held the same lock.
func TestEvaluateMeasuresHowLongTwoClientsHeldLock(t *testing.T) {
	const s = time.Second
	tests := []struct {
		name        string
		samples     []sample
		waiterGrant *event
		resumedAt   time.Duration
		want        result
	}{
		{
			name:        "A stops before B begins",
			samples:     []sample{{1 * s, held}, {2 * s, held}, {3 * s, inDoubt}, {5 * s, lost}},
			waiterGrant: &event{at: 4 * s, token: 8},
			want:        result{Granted: new(2.0), Lost: new(3.0), WaiterToken: 8, Stall: 2},
		},
		{
			name:        "A goes on after B has begun",
			samples:     []sample{{2 * s, held}, {4 * s, held}, {5 * s, held}, {6 * s, lost}},
			waiterGrant: &event{at: 3 * s},
			want:        result{Granted: new(1.0), Lost: new(4.0), Overlap: new(2.0), Stall: 2},
		},
		{
			name:        "a pause is neither overlap nor stall",
			samples:     []sample{{1 * s, held}, {8 * s, held}, {9 * s, lost}},
			waiterGrant: &event{at: 3 * s},
			resumedAt:   7 * s,
			want:        result{Granted: new(1.0), Lost: new(7.0), Overlap: new(1.0), Stall: 1},
		},
		{
			name:    "A doubts, and holds again",
			samples: []sample{{2 * s, held}, {3 * s, inDoubt}, {4 * s, inDoubt}, {5 * s, held}},
			want:    result{Doubt: 2, Stall: 2},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, _ := json.Marshal(evaluate(observation{
				samples:     tt.samples,
				holderGrant: &event{token: 5},
				waiterGrant: tt.waiterGrant,
				faultAt:     2 * s,
				resumedAt:   tt.resumedAt,
				endAt:       12 * s,
			}))
			tt.want.Watched, tt.want.HolderToken = 10, 5
			if want, _ := json.Marshal(tt.want); string(got) != string(want) {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}

// The lock benchmark ignores a half-written last line when it parses a client's samples.
func TestParseSamplesSkipsUnfinishedLine(t *testing.T) {
	if got := parseSamples("1 held\n2 he"); len(got) != 1 || got[0] != (sample{1, held}) {
		t.Errorf("got %v, want only the first sample", got)
	}
}

// The lock benchmark refuses to load saved measurements that are empty or truncated, or that name a
// lock service or failure scenario that it does not know.
func TestReadResultsRejectsInvalidInput(t *testing.T) {
	for input, want := range map[string]string{
		``:                                  "no results",
		`{"System":"redis","Fault":"kill"`:  "result 1: unexpected EOF",
		`{"System":"other","Fault":"kill"}`: `unknown system "other"`,
		`{"System":"redis","Fault":"fire"}`: `unknown fault "fire"`,
	} {
		if _, err := readResults(strings.NewReader(input)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", input, err, want)
		}
	}
}

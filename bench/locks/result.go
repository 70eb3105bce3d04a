//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// result is the outcome of one run. Times are in seconds, and moments count from the start of the
// fault.
type result struct {
	System string
	Fault  string
	Run    string // the name of the folder with the run's logs

	Watched float64  // when the run stopped watching
	Granted *float64 `json:",omitempty"` // when B got the lock
	Lost    *float64 `json:",omitempty"` // when A learned that it had lost the lock permanently
	Overlap *float64 `json:",omitempty"` // how long A ran and believed to hold the lock after B's grant
	Doubt   float64  // how long A was in doubt before it held the lock again
	Stuck   bool     `json:",omitempty"` // B got the lock neither during the run nor when A unlocked at its end

	HolderToken uint64
	WaiterToken uint64

	// Stall is the longest time between two samples of A, apart from an injected pause. It shows
	// how busy the machine was, and should be far below a second.
	Stall float64
}

// sample is A's belief at one moment.
type sample struct {
	at     time.Duration
	belief belief
}

// observation is the raw data of a run. Its moments are readings of now.
type observation struct {
	samples     []sample
	holderGrant *event
	waiterGrant *event // nil if B did not get the lock
	faultAt     time.Duration
	resumedAt   time.Duration // 0 if A was not paused
	endAt       time.Duration
}

// parseSamples parses the file that A writes. It skips a last line that A has not finished.
func parseSamples(text string) []sample {
	var samples []sample
	for line := range strings.Lines(text) {
		var s sample
		if _, err := fmt.Sscan(line, &s.at, &s.belief); err == nil && strings.HasSuffix(line, "\n") {
			samples = append(samples, s)
		}
	}
	return samples
}

// evaluate compares A's samples with the moment of B's grant. Each sample stands for the time since
// the sample before it, but not for time in which A was paused.
func evaluate(o observation) result {
	res := result{Watched: seconds(o.endAt - o.faultAt), HolderToken: o.holderGrant.token}
	if o.waiterGrant != nil {
		res.Granted = new(seconds(o.waiterGrant.at - o.faultAt))
		res.WaiterToken = o.waiterGrant.token
	}

	var overlap, pastDoubt, presentDoubt time.Duration
	previous := o.holderGrant.at
	for _, s := range o.samples {
		if s.at > o.resumedAt {
			previous = max(previous, o.resumedAt)
		}
		interval := s.at - previous
		previous = s.at
		res.Stall = max(res.Stall, seconds(interval))
		if s.at < o.faultAt {
			continue
		}

		switch s.belief {
		case held:
			pastDoubt += presentDoubt
			presentDoubt = 0
			if o.waiterGrant != nil && s.at > o.waiterGrant.at {
				overlap += min(interval, s.at-o.waiterGrant.at)
				res.Overlap = new(seconds(overlap))
			}
		case inDoubt:
			presentDoubt += interval
		case lost:
			res.Lost = new(seconds(s.at - o.faultAt))
		}
	}
	res.Doubt = seconds(pastDoubt)
	return res
}

// seconds converts a duration, rounded to a tenth of a millisecond.
func seconds(d time.Duration) float64 { return d.Round(100 * time.Microsecond).Seconds() }

// readResults reads the lines of JSON that runs have printed.
func readResults(r io.Reader) ([]result, error) {
	var results []result
	decoder := json.NewDecoder(r)
	for {
		var res result
		err := decoder.Decode(&res)
		switch {
		case err == io.EOF && len(results) == 0:
			return nil, errors.New("the input has no results")
		case err == io.EOF:
			return results, nil
		case err != nil:
			return nil, fmt.Errorf("result %d: %w", len(results)+1, err)
		case !slices.ContainsFunc(allSystems(), func(s system) bool { return s.name == res.System }):
			return nil, fmt.Errorf("result %d: unknown system %q", len(results)+1, res.System)
		case !slices.ContainsFunc(allFaults(), func(f fault) bool { return f.name == res.Fault }):
			return nil, fmt.Errorf("result %d: unknown fault %q", len(results)+1, res.Fault)
		}
		results = append(results, res)
	}
}

//go:build unix

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// The benchmark that measures how a cell slows down as keys and sessions accumulate runs to
// completion with the -quick flag.
func TestQuickRunMeasuresEveryDimension(t *testing.T) {
	var out strings.Builder
	if err := run(t.Context(), &out, "", true, time.Millisecond); err != nil {
		t.Fatal(err)
	}
	// The measured costs are not checked, because they depend on the machine.
	if lines := strings.Count(out.String(), "\n"); lines != 2+4*3 {
		t.Errorf("%d lines", lines)
	}
	t.Log("\n" + out.String())
}

// A benchmark report that compares a small cell with a large cell highlights measurements, such as
// latency, that grow faster than logarithmically with the number of keys.
func TestReportMarksCostsThatGrowFasterThanLogarithm(t *testing.T) {
	var out strings.Builder
	few, many := cost{20 * time.Microsecond, 15 * time.Microsecond, 7000}, cost{90 * time.Microsecond, 15500 * time.Microsecond, 10_000}
	printRows(&out, "entries", []int{10, 10_000}, [][]cost{{few, few, few, few}, {few, few, few, many}})
	want := `| entries: 10 | 20 µs, 15 µs, 7.0 KB | 20 µs, 15 µs, 7.0 KB | 20 µs, 15 µs, 7.0 KB | 20 µs, 15 µs, 7.0 KB | |
| entries: 10,000 | 20 µs, 15 µs, 7.0 KB | 20 µs, 15 µs, 7.0 KB | 20 µs, 15 µs, 7.0 KB | 90 µs, 15,500 µs, 10 KB | |
| grown; the logarithm 3.8 times | 1.0, 1.0, 1.0 | 1.0, 1.0, 1.0 | 1.0, 1.0, 1.0 | **4.5**, **1033.3**, 1.4 | |
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

// The benchmark of elections prints the costs of each size, with and without Priority.
func TestElectionsAreMeasuredInBothModes(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	var out strings.Builder
	if err := (electionPlan{sizes: []int{3}, limit: 5 * time.Minute}).run(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(out.String(), " ms, "); got != 2*3 {
		t.Errorf("%d costs, want three in each mode:\n%s", got, &out)
	}
}

// A number of elections that exceeds the time limit is reported as unfinished, and is no error.
func TestElectionsOverTimeLimitAreUnfinished(t *testing.T) {
	var out strings.Builder
	if err := (electionPlan{sizes: []int{3}, limit: 0}).run(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(out.String(), "| unfinished | unfinished | unfinished |"); got != 2 {
		t.Errorf("%d unfinished rows, want 2:\n%s", got, &out)
	}
}

package chubbyhttp

import (
	"math"
	"testing"

	"github.com/chubbygo/chubby"
)

// The metrics output escapes special characters in text that users supply.
func TestMetricsEscapeUserText(t *testing.T) {
	cell := chubby.Label{Name: "cell", Value: "a\"b\\c\nd\xff}"}
	got := string(appendMetrics(nil, []chubby.Metric{
		{Name: "x_total", Help: "a\\b\n\"c\"", Kind: chubby.Counter, Labels: []chubby.Label{cell}, Value: 1 << 52},
		{Name: "x_total", Help: "a\\b\n\"c\"", Kind: chubby.Counter, Labels: []chubby.Label{cell, {Name: "reason", Value: "r"}}, Value: 0.5},
		{Name: "g", Help: "g", Kind: chubby.Gauge, Value: math.Inf(1)},
		{Name: "h_seconds", Help: "h", Kind: chubby.Histogram, Labels: []chubby.Label{{Name: "cell", Value: "c"}}, Value: 1.25, Count: 3,
			Buckets: []chubby.Bucket{{Most: 0.0005, Count: 1}, {Most: 1, Count: 2}}},
	}))
	want := `# HELP x_total a\\b\n"c"
# TYPE x_total counter
x_total{cell="a\"b\\c\nd` + "\uFFFD" + `}"} 4503599627370496
x_total{cell="a\"b\\c\nd` + "\uFFFD" + `}",reason="r"} 0.5
# HELP g g
# TYPE g gauge
g +Inf
# HELP h_seconds h
# TYPE h_seconds histogram
h_seconds_bucket{cell="c",le="0.0005"} 1
h_seconds_bucket{cell="c",le="1"} 2
h_seconds_bucket{cell="c",le="+Inf"} 3
h_seconds_sum{cell="c"} 1.25
h_seconds_count{cell="c"} 3
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

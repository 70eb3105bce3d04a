package failures

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

var promtool = flag.String("promtool", "", "check the alerts with the promtool at this `path`")

const (
	// longestAlert is the longest time that a rule waits before it fires.
	longestAlert = 15 * time.Minute
	// history is how long the service is assumed to have been healthy before the first scrape. Some
	// rules compare the present with the time an hour ago.
	history = 65 * time.Minute
)

// recording holds what Prometheus would have stored.
type recording struct {
	first   time.Time // when the first scrape happened
	scrapes int
	series  map[string]map[int]float64 // keyed by metric name with labels, then by scrape number
}

// record adds one scrape of the metrics of each instance.
func (r *recording) record(instances map[string][]chubby.Metric) {
	if r.series == nil {
		r.first, r.series = time.Now(), make(map[string]map[int]float64)
	}
	for instance, metrics := range instances {
		for _, m := range metrics {
			labels := fmt.Sprintf("instance=%q", instance)
			for _, l := range m.Labels {
				labels += fmt.Sprintf(",%s=%q", l.Name, l.Value)
			}
			switch {
			case m.Kind == chubby.Histogram:
				for _, b := range m.Buckets {
					r.add(fmt.Sprintf(`%s_bucket{%s,le="%g"}`, m.Name, labels, b.Most), float64(b.Count))
				}
				r.add(fmt.Sprintf(`%s_bucket{%s,le="+Inf"}`, m.Name, labels), float64(m.Count))
			case m.Name == "chubby_start_time_seconds":
				r.add(m.Name+"{"+labels+"}", r.promtoolTime(time.Unix(int64(m.Value), 0)))
			default:
				r.add(m.Name+"{"+labels+"}", m.Value)
			}
		}
	}
	r.scrapes++
}

func (r *recording) add(series string, value float64) {
	if r.series[series] == nil {
		r.series[series] = make(map[int]float64)
	}
	r.series[series][r.scrapes] = value
}

// promtoolTime returns t on promtool's clock, which is 0 at the start of the history.
func (r *recording) promtoolTime(t time.Time) float64 {
	if t.Before(r.first.Truncate(time.Second)) {
		return 0
	}
	return (history + t.Sub(r.first)).Seconds()
}

// values returns a series in promtool's notation. The first scrape is repeated for the history.
func (r *recording) values(series string) string {
	repeated := int(history / scrapeInterval)
	var values []string
	present := false
	for i := -repeated; i < r.scrapes; i++ {
		value, ok := r.series[series][max(i, 0)]
		switch {
		case ok:
			values = append(values, strconv.FormatFloat(value, 'f', -1, 64))
		case present:
			values = append(values, "stale")
		default:
			values = append(values, "_")
		}
		present = ok
	}
	return strings.Join(values, " ")
}

// checkAlerts uses promtool to check that the wanted alerts, and no other alerts, have fired at
// some time. The alert named ignored may fire or not.
func (r *recording) checkAlerts(t *testing.T, want []string, ignored string) {
	rules, err := filepath.Abs("../../../docs/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	var input, alerts []object
	for _, series := range slices.Sorted(maps.Keys(r.series)) {
		input = append(input, object{"series": series, "values": r.values(series)})
	}
	for _, name := range want {
		alerts = append(alerts, object{"labels": `{alertname="Chubby` + name + `"}`, "value": 1})
	}
	seconds := func(d time.Duration) string { return fmt.Sprint(int(d.Seconds()), "s") }
	runPromtool(t, object{
		"rule_files":          []string{rules},
		"evaluation_interval": "1m",
		"tests": []object{{
			"interval":     seconds(scrapeInterval),
			"input_series": input,
			"promql_expr_test": []object{{
				"expr":        `group by (alertname) (max_over_time(ALERTS{alertstate="firing",alertname!="Chubby` + ignored + `"}[1d]))`,
				"eval_time":   seconds(history + time.Duration(r.scrapes-1)*scrapeInterval),
				"exp_samples": alerts,
			}},
		}},
	})
}

// object is a mapping in a YAML file.
type object = map[string]any

// runPromtool runs a file of promtool's unit tests that has the given contents.
func runPromtool(t *testing.T, contents object) {
	test, err := json.Marshal(contents) // JSON is valid YAML
	file := filepath.Join(t.TempDir(), "test.yml")
	if err == nil {
		err = os.WriteFile(file, test, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), *promtool, "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

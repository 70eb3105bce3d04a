package chubbyprom_test

import (
	"fmt"
	"log"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	chubbyprom "github.com/chubbygo/chubby/contrib/prometheus"
)

func ExampleNewCollector() {
	node, err := chubby.Open(chubby.Options{Cell: "orders"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	registry := prometheus.NewRegistry()
	registry.MustRegister(chubbyprom.NewCollector(node, ""))

	families, err := registry.Gather()
	if err != nil {
		log.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "chubby_has_leader" {
			fmt.Println(f.GetName(), "is a", f.GetType())
		}
	}
	// Output: chubby_has_leader is a GAUGE
}

// Three nodes and two clients can export all their metrics through one strict Prometheus registry
// without conflicts.
func TestSeveralSourcesPassPedanticRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		registry := prometheus.NewPedanticRegistry()
		var sources []chubbyprom.Source
		for _, n := range cell.Nodes() {
			sources = append(sources, n)
		}
		for i, c := range []*chubby.Client{cell.Dial(), cell.Dial()} {
			l, err := c.Campaign(t.Context(), "/election", nil)
			if err == nil && i == 0 {
				err = l.Resign(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
			sources = append(sources, c)
		}
		for i, s := range sources {
			registry.MustRegister(chubbyprom.NewCollector(s, fmt.Sprint("s", i)))
		}
		check := func(when string) {
			synctest.Wait()
			families, err := registry.Gather()
			if err != nil {
				t.Fatalf("%s: %v", when, err)
			}
			got, want := 0, 0
			for _, f := range families {
				got += len(f.GetMetric())
			}
			for _, s := range sources {
				want += len(s.Metrics())
			}
			if got != want || want == 0 {
				t.Errorf("%s: the registry has %d series, want %d", when, got, want)
			}
		}
		check("in a healthy cell")
		cell.Stop(cell.Index(cell.Leader()))
		check("after the Raft leader was closed")
	})
}

type fixedSource []chubby.Metric

func (s fixedSource) Metrics() []chubby.Metric { return s }

// A Prometheus scrape shows each metric's type, labels and values, with an extra "source" label if
// the collector was given a name.
func TestScrapeShowsValuesAndLabels(t *testing.T) {
	cell := []chubby.Label{{Name: "cell", Value: "orders"}}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(
		chubbyprom.NewCollector(fixedSource{{Name: "g", Help: "G.", Kind: chubby.Gauge, Labels: cell, Value: 1}}, ""),
		chubbyprom.NewCollector(fixedSource{
			{Name: "c_total", Help: "C.", Kind: chubby.Counter, Labels: cell, Value: 7},
			{Name: "h", Help: "H.", Kind: chubby.Histogram, Labels: cell, Value: 2.5, Count: 3, Buckets: []chubby.Bucket{{Most: 1, Count: 2}}},
		}, "b\xff"),
	)
	response := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
	lines := strings.Split(response.Body.String(), "\n")
	const labels = `cell="orders",source="b` + "\uFFFD" + `"`
	for _, want := range []string{
		"# TYPE g gauge", `g{cell="orders"} 1`, "# TYPE c_total counter", "c_total{" + labels + "} 7",
		"h_bucket{" + labels + `,le="1"} 2`, "h_sum{" + labels + "} 2.5", "h_count{" + labels + "} 3",
	} {
		if !slices.Contains(lines, want) {
			t.Errorf("the scrape lacks %q:\n%s", want, response.Body)
		}
	}
}

// The collector reports a scrape error instead of panicking when it cannot convert a metric to
// Prometheus's format.
func TestUnknownMetricKindCausesScrapeError(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(chubbyprom.NewCollector(fixedSource{{Name: "m", Help: "M.", Kind: "summary"}}, ""))
	if _, err := registry.Gather(); err == nil || !strings.Contains(err.Error(), "unknown kind") {
		t.Errorf("Gather returned %v, want an error about the kind", err)
	}
}

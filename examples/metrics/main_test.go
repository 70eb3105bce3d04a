package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/chubbygo/chubby"
	chubbyprom "github.com/chubbygo/chubby/contrib/prometheus"
)

// The program in examples/metrics exports a node's metrics through both the Prometheus and the
// OpenTelemetry client libraries.
func TestRunPrintsMetricsOfBothLibraries(t *testing.T) {
	var out strings.Builder
	if err := run(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"chubby_has_leader is 1", "OpenTelemetry has"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q does not say %q", out.String(), want)
		}
	}
}

// Prometheus and OpenTelemetry both export every metric of a node, labelled with the name of the
// cell.
func TestBothLibrariesExportEveryMetric(t *testing.T) {
	opened := time.Now()
	node, err := chubby.Open(chubby.Options{Cell: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := node.Set(ctx, "/a", nil); err != nil {
		t.Fatal(err)
	}

	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(chubbyprom.NewCollector(node, ""))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	prometheusHas := map[string]int{}
	for _, f := range families {
		prometheusHas[f.GetName()] = len(f.GetMetric())
		labels := map[string]string{}
		for _, l := range f.GetMetric()[0].GetLabel() {
			labels[l.GetName()] = l.GetValue()
		}
		if labels["cell"] != "orders" {
			t.Errorf("%s has the labels %v", f.GetName(), labels)
		}
	}

	reader := metric.NewManualReader(metric.WithProducer(producer{node, opened}))
	provider := metric.NewMeterProvider(metric.WithReader(reader))
	defer provider.Shutdown(ctx)
	var all metricdata.ResourceMetrics
	if err := reader.Collect(ctx, &all); err != nil {
		t.Fatal(err)
	}
	otelHas := map[string]int{}
	for _, m := range all.ScopeMetrics[0].Metrics {
		var set attribute.Set
		switch d := m.Data.(type) {
		case metricdata.Gauge[float64]:
			otelHas[m.Name], set = len(d.DataPoints), d.DataPoints[0].Attributes
		case metricdata.Sum[float64]:
			otelHas[m.Name], set = len(d.DataPoints), d.DataPoints[0].Attributes
		case metricdata.Histogram[float64]:
			otelHas[m.Name], set = len(d.DataPoints), d.DataPoints[0].Attributes
			p, sum := d.DataPoints[0], uint64(0)
			for _, n := range p.BucketCounts {
				sum += n
			}
			if sum != p.Count || p.Count == 0 || len(p.BucketCounts) != len(p.Bounds)+1 {
				t.Errorf("%s: %+v", m.Name, p)
			}
		}
		if v, _ := set.Value("cell"); v.AsString() != "orders" {
			t.Errorf("%s has the attributes %v", m.Name, set)
		}
	}

	want := map[string]int{}
	for _, m := range node.Metrics() {
		want[m.Name]++
	}
	for name, n := range want {
		if prometheusHas[name] != n || otelHas[name] != n {
			t.Errorf("%s: %d, Prometheus has %d and OpenTelemetry %d", name, n, prometheusHas[name], otelHas[name])
		}
	}
	if len(prometheusHas) != len(want) || len(otelHas) != len(want) {
		t.Errorf("%d names, Prometheus has %d and OpenTelemetry %d", len(want), len(prometheusHas), len(otelHas))
	}
}

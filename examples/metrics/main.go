// Command metrics exports a node's metrics through the client libraries of Prometheus and of
// OpenTelemetry.
//
//	go -C examples/metrics run .
//
// It opens a cell of one node, writes to it, and prints some of the metrics that both libraries
// then have. A program with a Prometheus registry imports contrib/prometheus, as this one does. For
// OpenTelemetry, copy otel.go. Other programs can serve chubbyhttp's /metrics and need neither.
//
// This example is a separate module, so that chubby does not depend on these libraries.
package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/chubbygo/chubby"
	chubbyprom "github.com/chubbygo/chubby/contrib/prometheus"
)

func main() {
	if err := run(os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "metrics:", err)
		os.Exit(1)
	}
}

func run(out io.Writer) error {
	opened := time.Now()
	node, err := chubby.Open(chubby.Options{Cell: "orders", Logger: slog.New(slog.NewTextHandler(os.Stderr, nil))})
	if err != nil {
		return err
	}
	defer node.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for range 10 {
		if _, err := node.Set(ctx, "/greeting", []byte("hello")); err != nil {
			return err
		}
	}

	// Prometheus: register the collector beside your own, and serve the registry with promhttp.
	registry := prometheus.NewRegistry()
	if err := registry.Register(chubbyprom.NewCollector(node, "")); err != nil {
		return err
	}
	families, err := registry.Gather()
	if err != nil {
		return err
	}
	for _, f := range families {
		if f.GetName() == "chubby_has_leader" {
			fmt.Fprintf(out, "Prometheus has %d metrics; %s is %v\n",
				len(families), f.GetName(), f.GetMetric()[0].GetGauge().GetValue())
		}
	}

	// OpenTelemetry: give the producer to the reader that exports, such as
	// metric.NewPeriodicReader.
	reader := metric.NewManualReader(metric.WithProducer(producer{node, opened}))
	provider := metric.NewMeterProvider(metric.WithReader(reader))
	defer provider.Shutdown(ctx)
	var all metricdata.ResourceMetrics
	if err := reader.Collect(ctx, &all); err != nil {
		return err
	}
	for _, m := range all.ScopeMetrics[0].Metrics {
		if h, ok := m.Data.(metricdata.Histogram[float64]); ok && m.Name == "chubby_disk_write_seconds" {
			fmt.Fprintf(out, "OpenTelemetry has %d metrics; %s counted %d writes\n",
				len(all.ScopeMetrics[0].Metrics), m.Name, h.DataPoints[0].Count)
		}
	}
	return nil
}

package main

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"sigs.k8s.io/controller-runtime/pkg/metrics"
)

// zeroQueueGauges sets workqueue_depth and the other gauges of work queues to zero. They belong to the
// process, and would keep reporting the backlog of a manager that has stopped. controller-runtime does
// not export them, so they are taken from its registry.
func zeroQueueGauges() {
	registry, ok := metrics.Registry.(prometheus.Collector)
	if !ok {
		return
	}
	all := make(chan prometheus.Metric)
	go func() {
		defer close(all)
		registry.Collect(all)
	}()
	for m := range all {
		if gauge, ok := m.(prometheus.Gauge); ok && strings.Contains(m.Desc().String(), `"workqueue_`) {
			gauge.Set(0)
		}
	}
}

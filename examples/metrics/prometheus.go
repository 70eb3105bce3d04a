package main

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/chubbygo/chubby"
)

// collector gives a node's metrics to a Prometheus registry, each time the registry is read.
type collector struct{ node *chubby.Node }

// Describe declares no metrics, because some metrics exist only while the node leads its cell.
func (c collector) Describe(chan<- *prometheus.Desc) {}

func (c collector) Collect(out chan<- prometheus.Metric) {
	for _, m := range c.node.Metrics() {
		labels := prometheus.Labels{}
		for _, l := range m.Labels {
			labels[l.Name] = l.Value
		}
		desc := prometheus.NewDesc(m.Name, m.Help, nil, labels)
		switch m.Kind {
		case chubby.Histogram:
			buckets := map[float64]uint64{}
			for _, b := range m.Buckets {
				buckets[b.Most] = b.Count
			}
			out <- prometheus.MustNewConstHistogram(desc, m.Count, m.Value, buckets)
		case chubby.Counter:
			out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, m.Value)
		default:
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, m.Value)
		}
	}
}

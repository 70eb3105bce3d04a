// Package chubbyprom adds the metrics of a chubby Node or Client to a Prometheus registry.
//
//	prometheus.MustRegister(chubbyprom.NewCollector(node, ""))
//
// The metrics are the ones that chubbyhttp serves, so the rules in docs/alerts.yml apply to them.
// A program that has no registry can serve chubbyhttp's /metrics and does not need this module.
package chubbyprom

import (
	"fmt"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/chubbygo/chubby"
)

// Source is a [*chubby.Node], which has all metrics, or a [*chubby.Client], which has the metrics of
// its elections.
type Source interface {
	Metrics() []chubby.Metric
}

// NewCollector returns a collector that reads the metrics of source at each scrape. Reading is cheap,
// never blocks, and also works after the source was closed.
//
// If name is not empty, every metric gets the label source="name". Give each collector its own name
// when one registry has several nodes or clients of the same cell. Without names their series would
// be identical, and the registry would report duplicates at each scrape.
//
// The collector is what Prometheus calls unchecked, because some metrics exist only at times, for
// example on the Raft leader. A registry cannot unregister such a collector. A program that replaces
// its node should therefore pass a Source of its own that reads the current node.
func NewCollector(source Source, name string) prometheus.Collector {
	return &collector{source, name}
}

type collector struct {
	source Source
	name   string
}

func (*collector) Describe(chan<- *prometheus.Desc) {}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	for _, m := range c.source.Metrics() {
		desc := prometheus.NewDesc(m.Name, m.Help, nil, c.labelsOf(m))
		metric, err := convert(desc, m)
		if err != nil { // The registry reports the error. A panic here would end the program.
			metric = prometheus.NewInvalidMetric(desc, err)
		}
		out <- metric
	}
}

func (c *collector) labelsOf(m chubby.Metric) prometheus.Labels {
	labels := make(prometheus.Labels, len(m.Labels)+1)
	for _, l := range m.Labels {
		labels[l.Name] = strings.ToValidUTF8(l.Value, "\uFFFD")
	}
	if c.name != "" {
		labels["source"] = strings.ToValidUTF8(c.name, "\uFFFD")
	}
	return labels
}

func convert(desc *prometheus.Desc, m chubby.Metric) (prometheus.Metric, error) {
	switch m.Kind {
	case chubby.Gauge:
		return prometheus.NewConstMetric(desc, prometheus.GaugeValue, m.Value)
	case chubby.Counter:
		return prometheus.NewConstMetric(desc, prometheus.CounterValue, m.Value)
	case chubby.Histogram:
		buckets := make(map[float64]uint64, len(m.Buckets))
		for _, b := range m.Buckets {
			buckets[b.Most] = b.Count
		}
		return prometheus.NewConstHistogram(desc, m.Count, m.Value, buckets)
	}
	return nil, fmt.Errorf("metric %s has the unknown kind %q", m.Name, m.Kind)
}

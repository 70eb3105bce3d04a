package main

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/instrumentation"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/chubbygo/chubby"
)

// producer gives a node's metrics to a reader of OpenTelemetry. Pass it with metric.WithProducer.
type producer struct {
	node  *chubby.Node
	since time.Time // when the node was opened and its counters began
}

func (p producer) Produce(context.Context) ([]metricdata.ScopeMetrics, error) {
	scope := metricdata.ScopeMetrics{Scope: instrumentation.Scope{Name: "github.com/chubbygo/chubby"}}
	now := time.Now()
	for _, m := range p.node.Metrics() {
		var labels []attribute.KeyValue
		for _, l := range m.Labels {
			labels = append(labels, attribute.String(l.Name, l.Value))
		}
		set := attribute.NewSet(labels...)
		point := metricdata.DataPoint[float64]{Attributes: set, StartTime: p.since, Time: now, Value: m.Value}
		if n := len(scope.Metrics); n == 0 || scope.Metrics[n-1].Name != m.Name {
			scope.Metrics = append(scope.Metrics, metricdata.Metrics{Name: m.Name, Description: m.Help})
		}
		to := &scope.Metrics[len(scope.Metrics)-1] // metrics with the same name are adjacent
		switch m.Kind {
		case chubby.Histogram:
			data, _ := to.Data.(metricdata.Histogram[float64])
			data.Temporality = metricdata.CumulativeTemporality
			data.DataPoints = append(data.DataPoints, convertHistogram(m, set, p.since, now))
			to.Data = data
		case chubby.Counter:
			data, _ := to.Data.(metricdata.Sum[float64])
			data.Temporality, data.IsMonotonic = metricdata.CumulativeTemporality, true
			data.DataPoints = append(data.DataPoints, point)
			to.Data = data
		default:
			data, _ := to.Data.(metricdata.Gauge[float64])
			data.DataPoints = append(data.DataPoints, point)
			to.Data = data
		}
	}
	return []metricdata.ScopeMetrics{scope}, nil
}

// convertHistogram converts chubby's cumulative buckets to OpenTelemetry's, which each count only
// their own range. One more bucket counts the values above all bounds.
func convertHistogram(
	m chubby.Metric, set attribute.Set, since, now time.Time,
) metricdata.HistogramDataPoint[float64] {
	p := metricdata.HistogramDataPoint[float64]{
		Attributes: set,
		StartTime:  since,
		Time:       now,
		Count:      m.Count,
		Sum:        m.Value,
	}
	below := uint64(0)
	for _, b := range m.Buckets {
		p.Bounds = append(p.Bounds, b.Most)
		p.BucketCounts = append(p.BucketCounts, b.Count-below)
		below = b.Count
	}
	p.BucketCounts = append(p.BucketCounts, m.Count-below)
	return p
}

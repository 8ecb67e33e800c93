package clustertest

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

// Metric returns the value of a counter or gauge, or 0 if the series does not exist. The labels
// argument must contain every label of the series.
func Metric(t testing.TB, g prometheus.Gatherer, name string, labels prometheus.Labels) float64 {
	t.Helper()
	families, err := g.Gather()
	if err != nil {
		t.Errorf("gather metrics: %v", err)
	}
	for _, family := range families {
		if family.GetName() != name {
			continue
		}
		for _, m := range family.Metric {
			matches := len(m.Label) == len(labels)
			for _, l := range m.Label {
				matches = matches && labels[l.GetName()] == l.GetValue()
			}
			if matches {
				return m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return 0
}

package logstore

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

func (s *Store) registerMetrics(reg prometheus.Registerer) {
	f := promauto.With(reg)
	s.appendDuration = f.NewHistogram(prometheus.HistogramOpts{
		Name:    "hizo_log_append_duration_seconds",
		Help:    "Latency of appends to this node's log, including the disk sync.",
		Buckets: []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
	})
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "hizo_log_bytes", Help: "Approximate size of this node's log."},
		func() float64 { return float64(s.Bytes()) })
}

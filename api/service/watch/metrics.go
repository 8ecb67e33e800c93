package watch

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// RegisterMetrics registers the metrics of the service with reg, which may be nil.
func (s *Service) RegisterMetrics(reg prometheus.Registerer) {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_watchers", Help: "Open watch streams.",
	}, func() float64 { return float64(s.streams.Used()) })
}

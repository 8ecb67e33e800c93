package sink

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

func (e *Engine) registerMetrics(reg prometheus.Registerer) {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_audit_sinks_failing", Help: "Audit sinks whose last delivery failed; 0 on followers.",
	}, func() float64 { return float64(e.Failing()) })
}

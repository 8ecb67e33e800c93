package scheduler

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct{ created, failed prometheus.Counter }

func newMetrics(reg prometheus.Registerer) metrics {
	f := promauto.With(reg)
	return metrics{
		created: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_backups_total", Help: "Backups that this node created and verified.",
		}),
		failed: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_backup_failures_total", Help: "Backups that this node failed to create, store or verify.",
		}),
	}
}

package fsm

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/hizo/hizo/fsm/internal/db"
)

func (s *Store) registerMetrics(reg prometheus.Registerer) {
	f := promauto.With(reg)
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_disk_bytes", Help: "Disk space used by the state database, including obsolete files.",
	}, func() float64 { return float64(pebbleMetrics(s).DiskSpaceUsage()) })
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_memtable_bytes", Help: "Size of the state database's memtables.",
	}, func() float64 { return float64(pebbleMetrics(s).MemTable.Size) })
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_cache_bytes", Help: "Size of the cache of decoded state objects.",
	}, func() float64 { return float64(s.cache.Size()) })
	f.NewCounterFunc(prometheus.CounterOpts{
		Name: "hizo_state_compactions_total", Help: "Compactions of the state database.",
	}, func() float64 { return float64(pebbleMetrics(s).Compact.Count) })
}

// pebbleMetrics returns the database's metrics, or zero values after Close.
func pebbleMetrics(s *Store) *pebble.Metrics {
	d := s.acquire()
	if d == nil {
		return new(pebble.Metrics)
	}
	defer d.Release()
	return db.Pebble(d).Metrics()
}

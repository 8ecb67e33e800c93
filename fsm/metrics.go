package fsm

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

func (s *Store) registerMetrics(reg prometheus.Registerer) {
	f := promauto.With(reg)
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_disk_bytes", Help: "Disk space used by the state database, including obsolete files.",
	}, func() float64 { return float64(s.pebbleMetrics().DiskSpaceUsage()) })
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_memtable_bytes", Help: "Size of the state database's memtables.",
	}, func() float64 { return float64(s.pebbleMetrics().MemTable.Size) })
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_state_cache_bytes", Help: "Size of the cache of decoded state objects.",
	}, func() float64 { return float64(s.cacheBytes()) })
	f.NewCounterFunc(prometheus.CounterOpts{
		Name: "hizo_state_compactions_total", Help: "Compactions of the state database.",
	}, func() float64 { return float64(s.pebbleMetrics().Compact.Count) })
}

// pebbleMetrics returns the metrics of the database. They are zero after Close.
func (s *Store) pebbleMetrics() *pebble.Metrics {
	db := s.acquire()
	if db == nil {
		return new(pebble.Metrics)
	}
	defer db.release()
	return pebbleOf(db).Metrics()
}

func (s *Store) cacheBytes() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.cache.size()
}

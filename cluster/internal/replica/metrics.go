package replica

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// durationBuckets are the histogram bounds for commits, in seconds.
var durationBuckets = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// eventMetrics are the metrics that a node updates as events occur.
type eventMetrics struct {
	leaderChanges    prometheus.Counter
	snapshotFailures prometheus.Counter
}

func newEventMetrics(reg prometheus.Registerer) *eventMetrics {
	f := promauto.With(reg)
	return &eventMetrics{
		leaderChanges: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_leader_changes_total",
			Help: "Leader changes seen by this node, including the loss of a leader.",
		}),
		snapshotFailures: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_snapshot_failures_total", Help: "Failed attempts to take a snapshot.",
		}),
	}
}

// registerGauges registers the metrics that are read at scrape time. Raft must have started.
func (r *Replica) registerGauges(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	gauge := func(name, help string, value func() float64) {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	gauge("hizo_raft_commit_index", "Highest log index that this node knows to be committed.", func() float64 {
		return float64(r.Raft.CommitIndex())
	})
	gauge("hizo_leader_contact_age_seconds", "Time since the last contact with the leader; 0 on the leader.",
		func() float64 {
			last := r.Raft.LastContact()
			if r.IsLeader() || last.IsZero() {
				return 0
			}
			return max(0, time.Since(last).Seconds())
		})
	gauge("hizo_log_bytes_after_snapshot",
		"Size of the log after the latest snapshot. A restart replays at most this much.", func() float64 {
			return float64(r.bytesAfterSnapshot())
		})
	gauge("hizo_log_catch_up_bytes", "Size of the log retained for members that are catching up.", func() float64 {
		return float64(r.CatchUp.RetainedBytes())
	})
	gauge("hizo_log_catch_up_limit_bytes",
		"Limit of the log retained for members that are catching up (raft.catch_up_mib).", func() float64 {
			return float64(r.Config.CatchUpBytes)
		})
	gauge("hizo_snapshots", "Snapshots stored on this node.", func() float64 {
		list, _ := r.Snapshots.List()
		return float64(len(list))
	})
	gauge("hizo_snapshot_index", "Log index of the latest snapshot.", func() float64 {
		index, _ := r.Snapshots.Newest()
		return float64(index)
	})
	gauge("hizo_snapshot_bytes", "Size of the latest snapshot.", func() float64 {
		list, _ := r.Snapshots.List()
		if len(list) == 0 {
			return 0
		}
		return float64(list[0].Size)
	})
}

// proposerMetrics are the metrics of the Proposer.
type proposerMetrics struct {
	committed, rejected, overloaded, unknown prometheus.Counter // record counts by outcome

	commitDuration, entryRecords, entryBytes prometheus.Histogram
}

func newProposerMetrics(reg prometheus.Registerer, p *Proposer) *proposerMetrics {
	f := promauto.With(reg)
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_queue_records", Help: "Records waiting to be proposed.",
	}, func() float64 {
		p.mu.Lock()
		defer p.mu.Unlock()
		return float64(len(p.queue))
	})
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_queue_bytes", Help: "Size of the records waiting to be proposed.",
	}, func() float64 {
		p.mu.Lock()
		defer p.mu.Unlock()
		return float64(p.bytes)
	})
	proposals := f.NewCounterVec(prometheus.CounterOpts{
		Name: "hizo_proposals_total",
		Help: "Records proposed on this node, by outcome: committed, rejected (not appended to the log), overloaded (the queue was full) or unknown.",
	}, []string{"outcome"})
	return &proposerMetrics{
		committed:  proposals.WithLabelValues("committed"),
		rejected:   proposals.WithLabelValues("rejected"),
		overloaded: proposals.WithLabelValues("overloaded"),
		unknown:    proposals.WithLabelValues("unknown"),
		commitDuration: f.NewHistogram(prometheus.HistogramOpts{
			Name: "hizo_commit_duration_seconds", Help: "Latency of committed records, from enqueuing to the result.",
			Buckets: durationBuckets,
		}),
		entryRecords: f.NewHistogram(prometheus.HistogramOpts{
			Name: "hizo_entry_records", Help: "Records per log entry: the batch size of group commit.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 11),
		}),
		entryBytes: f.NewHistogram(prometheus.HistogramOpts{
			Name: "hizo_entry_bytes", Help: "Size of log entries.",
			Buckets: []float64{1 << 10, 4 << 10, 16 << 10, 64 << 10, 128 << 10, 256 << 10, 1 << 20},
		}),
	}
}

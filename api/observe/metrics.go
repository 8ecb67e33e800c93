package observe

import (
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// handler serves /metrics, with the metrics of the node, the Go runtime and the process.
func (s *Server) handler() http.Handler {
	own := prometheus.NewRegistry()
	own.MustRegister(collector{s}, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	own.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "hizo_stderr_dropped_lines_total",
		Help: "Log lines dropped because standard error was blocked, too slow or failing.",
	}, func() float64 { return float64(s.cfg.DroppedLines()) }))
	return promhttp.HandlerFor(prometheus.Gatherers{own, prometheus.GathererFunc(s.gatherNode)}, promhttp.HandlerOpts{
		MaxRequestsInFlight: 4, Timeout: 10 * time.Second, ErrorHandling: promhttp.ContinueOnError,
		ErrorLog: scrapeLog{s},
	})
}

// gatherNode gathers the metrics that were passed to Attach. It returns none while the node is
// starting, stopping or stalled, so that a scrape cannot block on the node.
func (s *Server) gatherNode() ([]*dto.MetricFamily, error) {
	node := s.node.Load()
	if node == nil || node.metrics == nil || s.stopping.Load() || node.Stalled() != nil {
		return nil, nil
	}
	return node.metrics.Gather()
}

type scrapeLog struct{ s *Server }

func (l scrapeLog) Println(v ...any) {
	for _, v := range v {
		if err, ok := v.(error); ok {
			l.s.log.Warn("metrics", "error", err)
		}
	}
}

// collector derives gauges from a node's status and state at scrape time.
type collector struct{ server *Server }

// Describe sends no descriptors, which makes this an "unchecked" Prometheus collector. That is
// necessary because the set of gauges depends on whether the node has started.
func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	s, g := c.server, gauges(ch)
	r := s.Readiness()
	g.setByLabel("hizo_build_info", "Always 1. The label is the version of hizod.", "version",
		map[string]int{s.cfg.Version: 1})
	g.collectReadiness(r)
	node := s.node.Load()
	if node == nil || s.stopping.Load() || node.Stalled() != nil {
		return
	}
	g.set("hizo_lag_seconds",
		"Age of the oldest state of the leader that this node has not applied; 0 if it is up to date. If the leader has not responded for over 5 s, at least that time.",
		float64(r.LagMS)/1000)
	status := node.Status()
	g.collectStatus(status)
	due := map[string]int{}
	if status.IsLeader {
		due = s.counts.readDue(node.Store())
	}
	g.setByLabel("hizo_secrets_due",
		"Secrets by state: expired, old (beyond the vault's maximum age), soon (expires within 30 days), unused (for 90 days). Only the leader reports it.",
		"state", due)
	g.collectState(node.Store(), s.counts.read(node.Store()))
	g.collectAudit(node.Store(), s.cfg.Clock())
}

// gauges receives the gauges of one scrape.
type gauges chan<- prometheus.Metric

func (g gauges) set(name, help string, value float64) {
	g <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, value)
}

func (g gauges) setBool(name, help string, value bool) { g.set(name, help, float64(oneIf(value))) }

// setByLabel sends one time series for each entry of the `values` map, with the entry's key as the
// label value.
func (g gauges) setByLabel(name, help, label string, values map[string]int) {
	desc := prometheus.NewDesc(name, help, []string{label}, nil)
	for key, value := range values {
		g <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), key)
	}
}

func oneIf(b bool) int {
	if b {
		return 1
	}
	return 0
}

func (g gauges) collectReadiness(r Readiness) {
	g.setBool("hizo_ready", "1 if /readyz returns 200.", r.Ready)
	reasons := map[string]int{
		Starting: 0, Stopping: 0, NotInitialized: 0, Sealed: 0, Leaderless: 0, Behind: 0, DiskFull: 0, Stalled: 0,
	}
	for _, reason := range r.Reasons {
		reasons[reason.Reason] = 1
	}
	g.setByLabel("hizo_not_ready", "1 for each reason why this node is not ready.", "reason", reasons)
}

func (g gauges) collectSeal(h cluster.SealHealth) {
	g.setBool("hizo_seal_healthy",
		"1 if the seal (HSM or key file) works or is only busy; 0 after two failed checks in a row.", !h.Failing())
	g.setBool("hizo_seal_busy", "1 if the last health check of the seal timed out while the seal served other calls.",
		h.Busy)
	g.set("hizo_seal_check_duration_seconds", "Duration of the last health check of the seal.", h.Took.Seconds())
}

func (g gauges) collectStatus(st cluster.Status) {
	g.collectSeal(st.SealHealth)
	g.setBool("hizo_initialized", "1 once this node belongs to a cluster.", st.Initialized)
	g.setBool("hizo_sealed", "1 while this node holds no keys.", st.Sealed)
	g.setBool("hizo_sealed_manually", "1 if the cluster was sealed with hizo cluster seal.", st.SealedFlag)
	g.setBool("hizo_leader", "1 while this node is the leader.", st.IsLeader)
	g.setBool("hizo_leader_known", "1 while this node knows a leader.", st.Leader.ID != "")
	g.setBool("hizo_voter", "1 if this node is a voter in its latest configuration.",
		slices.ContainsFunc(st.Members, func(m cluster.MemberStatus) bool { return m.ID == st.ID && m.Voter }))
	g.set("hizo_raft_term", "Current Raft term.", float64(st.Term))
	g.set("hizo_raft_last_index", "Last index in this node's log.", float64(st.LastIndex))
	g.set("hizo_applied_index", "Last log index applied to this node's state.", float64(st.Applied))
	g.set("hizo_clock_skew_seconds",
		"Median offset of the voters' clocks from this node's clock; measured only by current and former leaders.",
		st.ClockSkew.Seconds())
	g.set("hizo_share_threshold", "Nodes required to unseal another node; 0 if nodes hold no key shares.",
		float64(st.Threshold))

	states := map[string]int{"voter": 0, "nonvoter": 0, "unapproved": 0, "quarantined": 0, "without_share": 0}
	for _, m := range st.Members {
		states["voter"] += oneIf(m.Voter)
		states["nonvoter"] += oneIf(!m.Voter)
		states["unapproved"] += oneIf(!m.Approved)
		states["quarantined"] += oneIf(m.Quarantined)
		states["without_share"] += oneIf(m.Voter && !m.HasShare)
	}
	g.setByLabel("hizo_members",
		"Members by state: voter, nonvoter, unapproved, quarantined, without_share. A member can be in several states.",
		"state", states)

	g.set("hizo_disk_free_bytes", "Space available to this process on the file system of data_dir.",
		float64(st.Disk.Free))
	g.set("hizo_disk_total_bytes", "Size of the file system of data_dir.", float64(st.Disk.Total))
	g.set("hizo_disk_reserve_bytes", "Free space below which this node rejects writes; 0 if no reserve is set.",
		float64(st.Disk.Reserve))
	g.setBool("hizo_disk_low", "1 while free space is below the reserve.", st.Disk.Low)
}

func (g gauges) collectState(store *fsm.Store, counts stateCounts) {
	g.set("hizo_cluster_time_seconds", "Cluster time in Unix seconds.", float64(store.Time())/1000)
	g.set("hizo_security_engineers",
		"Enabled users with the role SecurityEngineer. Keep at least two, because only they can manage users.",
		float64(store.SecurityEngineers()))
	access, _ := store.Access()
	g.set("hizo_break_glass_timestamp_seconds",
		"When key holders last enrolled a SecurityEngineer with their shares, in Unix seconds of cluster time; 0 if never.", float64(access.Enrolled)/1000)
	backup, _ := store.LastBackup()
	g.set("hizo_backup_timestamp_seconds",
		"Creation time of the latest verified backup, in Unix seconds of cluster time; 0 if there is none.",
		float64(backup.Verified)/1000)
	g.set("hizo_backup_bytes", "Size of the latest verified backup.", float64(backup.VerifiedBytes))

	g.setByLabel("hizo_rotations",
		"Secret rotations by state: waiting, due, running, failing, overdue, paused. A rotation can be in several states.", "state", counts.rotations)
	g.set("hizo_rotation_overdue_seconds", "How long the most overdue rotation has been due or failing.",
		counts.overdue.Seconds())
	g.set("hizo_key_rotations_due", "Rotations of the cluster's own keys that have started but not finished.",
		float64(counts.keys))
	g.setByLabel("hizo_leases",
		"Leases by state: active, revoking, failed (revocation failed; see hizo lease failed list).", "state",
		map[string]int{
			"active": counts.leases.Held, "revoking": counts.leases.Revoking, "failed": counts.leases.Irrevocable,
		})
}

func (g gauges) collectAudit(store *fsm.Store, now time.Time) {
	// Read the checkpoint before the log size, so that the checkpoint never covers more records
	// than `size`.
	checkpoint, ok := store.LatestCheckpoint()
	size := store.AuditSize()
	g.set("hizo_audit_records", "Records in the audit log.", float64(size))
	g.set("hizo_audit_unsigned_records", "Audit records that no signed checkpoint covers yet.",
		float64(size-min(size, checkpoint.Size)))
	g.set("hizo_checkpoint_records", "Audit records that the latest checkpoint covers.", float64(checkpoint.Size))
	if ok {
		g.set("hizo_checkpoint_age_seconds",
			"Age of the latest checkpoint by this node's clock. It grows while the audit log is idle.",
			max(0, now.Sub(time.UnixMilli(checkpoint.Time)).Seconds()))
	}

	var lag time.Duration
	var skipped uint64
	for _, s := range store.Sinks() {
		cursor := store.SinkCursor(s.Name)
		lag, skipped = max(lag, sink.Lag(store, cursor.Next)), skipped+cursor.Skipped
	}
	g.set("hizo_audit_sink_lag_seconds",
		"Age of the oldest audit record not yet delivered to every sink. Archives batch records for up to an hour.",
		lag.Seconds())
	g.set("hizo_audit_sink_skipped_records", "Audit records that the current sinks have skipped.", float64(skipped))
	g.set("hizo_audit_sink_changes", "Pending changes to audit sinks or to audit retention.",
		float64(len(store.SinkChanges())))
}

package observe

// Family describes one metric: its name, its meaning and its labels. The values of labels are from fixed sets, such as methods,
// actions, states and nodes. They never come from clients.
type Family struct {
	Name   string
	Kind   string // counter, gauge or histogram
	Labels []string
	Help   string
}

// Families lists all metrics of a node, except those of the Go runtime (go_*) and the process (process_*). docs/metrics.md is
// generated from this list.
func Families() []Family {
	g := func(name, help string, labels ...string) Family { return Family{name, "gauge", labels, help} }
	c := func(name, help string, labels ...string) Family { return Family{name, "counter", labels, help} }
	h := func(name, help string, labels ...string) Family { return Family{name, "histogram", labels, help} }
	return []Family{
		g("hizo_build_info", "Always 1; the label names the version of hizod.", "version"),
		g("hizo_ready", "1 if /readyz answers 200."),
		g("hizo_not_ready", "1 for each reason why this node is not ready.", "reason"),
		g("hizo_initialised", "1 once this node belongs to a cluster."),
		g("hizo_sealed", "1 while this node holds no keys."),
		g("hizo_sealed_on_purpose", "1 after somebody sealed the cluster (hizo cluster seal)."),

		g("hizo_leader", "1 while this node leads."),
		g("hizo_voter", "1 while this node has a vote, as far as it knows."),
		g("hizo_leader_known", "1 while this node knows who leads."),
		c("hizo_leader_changes_total", "How often this node learned of another leader, or of none."),
		g("hizo_leader_contact_age_seconds", "Time since this node last heard of its leader; 0 on the leader."),
		g("hizo_raft_term", "Raft's term."),
		g("hizo_raft_last_index", "Last index of this node's log."),
		g("hizo_raft_commit_index", "Last index that this node knows to be committed."),
		g("hizo_applied_index", "Index that this node's state has reached."),
		g("hizo_lag_seconds", "How long ago the leader reached a state that this node has not reached yet; 0 if the node keeps up. If the leader has not answered for over 5 s, at least that time."),
		g("hizo_clock_skew_seconds", "How far the voters' clocks are ahead of this node's clock (median), at the leader's last comparison."),
		g("hizo_cluster_time_seconds", "Cluster time, Unix seconds."),
		g("hizo_members", "Members by state: voter, nonvoter, unapproved, quarantined, without_share. A member can have several states.", "state"),
		g("hizo_share_threshold", "How many nodes together unseal another one; 0: the nodes hold no shares."),
		g("hizo_security_engineers", "Enabled users with the role SecurityEngineer. With one, nobody else can manage people if that person is away."),
		g("hizo_enrolled_by_operators_timestamp_seconds", "When operators last let a new SecurityEngineer in, in Unix seconds of cluster time; 0: never."),

		c("hizo_records_total", "Records proposed at this node: committed, refused (nothing was proposed), overloaded (too many waited), unknown (outcome not known).", "outcome"),
		h("hizo_commit_seconds", "How long committed records took, from the queue to the answer."),
		h("hizo_entry_records", "Records in one entry of the log: how much group commit gathers."),
		h("hizo_entry_bytes", "Bytes of one entry of the log."),
		g("hizo_queue_records", "Records waiting to be proposed."),
		g("hizo_queue_bytes", "Size of the records waiting to be proposed."),
		h("hizo_log_append_seconds", "How long appending to this node's log took, with the sync of its disk."),
		g("hizo_log_bytes", "Size of this node's log, approximately."),
		g("hizo_log_bytes_after_snapshot", "Size of the log after the newest snapshot: a restart reads this much at most."),
		g("hizo_snapshots", "Number of snapshots on this node."),
		g("hizo_snapshot_index", "Index that the newest snapshot has reached."),
		g("hizo_snapshot_bytes", "Size of the newest snapshot."),
		g("hizo_log_catch_up_bytes", "Log that is kept for a member that is catching up; 0 if there is none."),
		g("hizo_log_catch_up_limit_bytes", "The most log that is kept for such a member (raft.catch_up_mib)."),
		c("hizo_snapshot_failures_total", "Snapshots that could not be taken when they were due."),

		g("hizo_state_disk_bytes", "Size of the state's tables on disk."),
		g("hizo_state_memtable_bytes", "Size of the state's newest data, which is not in its tables yet."),
		g("hizo_state_cache_bytes", "Size of the objects of the state that are kept in memory."),
		c("hizo_state_compactions_total", "Compactions of the state's tables."),

		g("hizo_audit_records", "Records in the audit tree."),
		g("hizo_audit_unsigned_records", "Records in the audit tree that no signed checkpoint covers yet."),
		g("hizo_checkpoint_records", "Records that the newest checkpoint covers."),
		g("hizo_checkpoint_age_seconds", "Age of the newest checkpoint, by this node's clock. Nothing is signed while nothing is recorded."),

		c("hizo_calls_total", "Calls of clients by method and gRPC status code.", "method", "code"),
		h("hizo_call_seconds", "How long calls of clients took, by method; without streams.", "method"),
		c("hizo_denials_total", "Refused requests by action. Who and what: hizo audit search --decision denied.", "action"),
		c("hizo_logins_total", "Logins by method, admitted or refused.", "method", "outcome"),
		c("hizo_rate_limited_total", "Requests stopped by a rate limit of their principal or address."),
		c("hizo_forged_records_total", "Requests that were refused because somebody had changed a stored record on a disk. This never happens by accident."),
		g("hizo_connections", "Open connections of clients."),
		g("hizo_watchers", "Open watches of secrets."),
		g("hizo_audit_tails", "Open tails and exports of the audit log."),

		g("hizo_rotations", "Scheduled rotations by state: waiting, due, running, failing, overdue, paused. A rotation can have several states.", "state"),
		g("hizo_rotation_overdue_seconds", "How long the longest overdue rotation has been due, or its step has failed."),
		g("hizo_key_rotations_due", "Renewals of the cluster's own keys that have begun and not ended."),
		g("hizo_leases", "Leases: held, revoking (their user is about to be dropped), dead (nobody could drop it: hizo lease failed list).", "state"),

		g("hizo_audit_sinks_failing", "Audit sinks whose last attempt failed. Only the leader counts them."),
		g("hizo_audit_sink_lag_seconds", "Age of the oldest record that some sink has not taken. An archive waits for up to an hour."),
		g("hizo_audit_sink_skipped_records", "Records that the present sinks went on without."),
		g("hizo_audit_sink_changes", "Proposed changes of sinks and of the retention that are not in effect yet."),

		g("hizo_backup_timestamp_seconds", "When the newest verified backup was made, in Unix seconds of cluster time; 0: there is none."),
		g("hizo_backup_bytes", "Size of the newest verified backup."),
		c("hizo_backup_failures_total", "Backups that this node could not make, or not keep."),

		g("hizo_disk_free_bytes", "Free space for this process on the file system of data_dir."),
		g("hizo_disk_total_bytes", "Size of the file system of data_dir."),
		g("hizo_disk_reserve_bytes", "The node takes no writes while less than this is free; 0: there is no reserve."),
		g("hizo_disk_low", "1 while less than the reserve is free."),

		g("hizo_seal_healthy", "1 if the seal (HSM or key file) answered the last check, or was only busy."),
		g("hizo_seal_busy", "1 if the seal answered other calls, but did not get to the last check in time."),
		g("hizo_seal_check_seconds", "How long the last check of the seal took."),
		g("hizo_certificate_expires_timestamp_seconds", "When a certificate for clients expires, in Unix seconds: that of the node, which is renewed at half its time, or that of the CA.", "certificate"),
	}
}

# Prometheus alerts for Hizo clusters. Each cluster needs its own `job`, whose name begins with hizo. docs/reference/metrics.md explains the metrics.
# A test checks that hizod has every metric and label below (go test ./api/observe -run TestMetricsOfACluster).
groups:
  - name: hizo
    rules:
      - alert: HizoDown
        expr: 'up{job=~"hizo.*"} == 0'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is unreachable'
          description: 'Check its process and its log. The cluster keeps working while a majority of the voters is up.'
      - alert: HizoQuorumAtRisk
        expr: 'sum by (job) (hizo_voter) * 2 <= max by (job) (hizo_members{state="voter"}) + 2 and sum by (job) (hizo_voter) < max by (job) (hizo_members{state="voter"})'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The next node failure will lose quorum'
          description: 'Bring the missing nodes back. If a disk is lost permanently, replace the node.'
      - alert: HizoNoLeader
        expr: 'sum by (job) (hizo_leader) == 0 or sum by (job) (up{job=~"hizo.*"}) == 0'
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: 'The cluster has no leader: reads and writes fail'
          description: 'A majority of the voters has to be up and to reach each other at the peers'' port. If that majority is lost permanently: docs/operate/disaster-recovery.md.'
      - alert: HizoLeaderUnstable
        expr: 'max by (job) (increase(hizo_leader_changes_total[15m])) > 8'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The leader changes frequently'
          description: 'Usually a slow disk (hizo_log_append_duration_seconds), a slow network, or too little CPU.'
      - alert: HizoSealed
        expr: 'hizo_sealed == 1 and hizo_initialized == 1 and hizo_sealed_manually == 0'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is sealed'
          description: 'It unseals itself once enough nodes are up and its HSM responds; otherwise enter the key holders'' shares: hizo cluster unseal.'
      - alert: HizoSealedManually
        expr: 'max by (job) (hizo_sealed_manually) == 1'
        for: 0m
        labels: {severity: info}
        annotations:
          summary: 'The cluster was sealed with hizo cluster seal'
          description: 'Key holders'' shares open it again: hizo cluster unseal.'
      - alert: HizoOneSecurityEngineer
        expr: 'max by (job) (hizo_security_engineers) == 1'
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: 'Only one SecurityEngineer is enabled'
          description: 'If that user leaves or forgets the password, key holders have to let another one in. Grant the role to a second user: hizo role grant SecurityEngineer NAME.'
      - alert: HizoBreakGlassUsed
        expr: 'max by (job) (hizo_cluster_time_seconds - hizo_break_glass_timestamp_seconds) < 86400'
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'Key holders approved a new SecurityEngineer'
          description: 'If nobody knows why: hizo audit search --action access.enroll, and hizo role list.'
      - alert: HizoBehind
        expr: 'hizo_lag_seconds > 30'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is {{ $value | humanizeDuration }} behind its leader'
          description: 'Its disk or its link is too slow, or it was away and is catching up.'
      - alert: HizoDiskLow
        expr: 'hizo_disk_low == 1'
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is low on disk space and cannot be the leader'
          description: 'Free up space on the file system of data_dir. The node then recovers automatically. If all voters are low on space, only administrators are served (docs/operate/outages.md).'
      - alert: HizoDiskFillingUp
        expr: 'predict_linear(hizo_disk_free_bytes[6h], 24 * 3600) < hizo_disk_reserve_bytes'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} will run low on disk space within a day'
          description: 'Give the file system more room, or see what takes it: hizo_state_disk_bytes, hizo_log_bytes, hizo_snapshot_bytes.'
      - alert: HizoSealUnhealthy
        expr: 'hizo_seal_healthy == 0'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'The HSM of {{ $labels.instance }} is unreachable'
          description: 'The node keeps serving, but cannot reconnect to other nodes. Do not restart it until the HSM is back: docs/operate/outages.md.'
      - alert: HizoSealsDown
        expr: 'sum by (job) (hizo_seal_healthy) * 2 <= count by (job) (hizo_seal_healthy)'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'The HSMs of at least half of the nodes are unreachable'
          description: 'Clients are served, but a restart or a broken connection can now stop the cluster: docs/operate/outages.md.'
      - alert: HizoIssuerUnreachable
        expr: 'sum by (job) (increase(hizo_issuer_fetch_failures_total[15m])) > 0'
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: 'The keys of an identity provider cannot be fetched'
          description: 'Cached keys last 12 hours, or until the leader changes. The leader''s log names the provider.'
      - alert: HizoClockSkew
        expr: 'abs(hizo_clock_skew_seconds) > 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of {{ $labels.instance }} is {{ $value }} s off'
          description: 'Fix its time synchronization: a leader that is more than 2 s off transfers leadership.'
      - alert: HizoCommitsSlow
        expr: 'histogram_quantile(0.99, sum by (le, job) (rate(hizo_commit_duration_seconds_bucket[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The 99th percentile of commit latency is {{ $value }} s'
          description: 'Compare hizo_log_append_duration_seconds of the nodes, and their CPU usage.'
      - alert: HizoDiskSlow
        expr: 'histogram_quantile(0.99, sum by (le, job, instance) (rate(hizo_log_append_duration_seconds_bucket[5m]))) > 0.25'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ $labels.instance }} syncs slowly'
          description: 'A write that takes 5 s ends the process, so that another node can lead.'
      - alert: HizoOverloaded
        expr: 'sum by (job) (rate(hizo_proposals_total{outcome="overloaded"}[5m])) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Requests arrive faster than they can be committed'
          description: 'Clients are told to retry later. Find the source: hizo audit search.'
      - alert: HizoCheckpointsMissing
        expr: 'min by (job) (hizo_audit_unsigned_records) > 0 and min by (job) (hizo_checkpoint_age_seconds) > 300'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The audit log grows without signed checkpoints'
          description: 'A majority of the members must sign. A node that does not sign logs the reason: its state may have been rolled back.'
      - alert: HizoForgedRecords
        expr: 'increase(hizo_forged_records_total[1h]) > 0'
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: 'Stored records of {{ $labels.instance }} were changed outside the cluster'
          description: 'The disk was tampered with or is corrupt. Quarantine the node (hizo cluster quarantine) and look at the audit log.'
      - alert: HizoLoginsFail
        expr: 'sum by (job) (rate(hizo_logins_total{outcome="failure"}[5m])) > 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} logins per second are failing'
          description: 'An attacker is guessing passwords, or a job has an old credential: hizo audit search --action login --decision failed.'
      - alert: HizoDenials
        expr: 'sum by (job, action) (rate(hizo_denials_total[5m])) > 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} {{ $labels.action }} requests per second are denied'
          description: 'hizo audit search --decision denied says who.'
      - alert: HizoRotationsOverdue
        expr: 'max by (job) (hizo_rotations{state="overdue"}) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} rotations are overdue or keep failing'
          description: 'hizo rotation list shows which, hizo rotation status why.'
      - alert: HizoSecretsDue
        # The range bridges a change of leader. Unused secrets are no reason for an alert.
        expr: 'max by (job, state) (max_over_time(hizo_secrets_due{state!="unused"}[5m])) > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} secrets are due for renewal ({{ $labels.state }})'
          description: 'hizo status shows which, and their owners.'
      - alert: HizoKeyRotationStuck
        expr: 'max by (job) (hizo_key_rotations_due) > 0'
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: 'A rotation of the cluster''s own keys is stuck'
          description: 'hizo cluster schedule list, and the leader''s log.'
      - alert: HizoLeaseRevocationFailed
        expr: 'max by (job) (hizo_leases{state="failed"}) > 0'
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} leased users could not be dropped and may still log in'
          description: 'hizo lease failed list; then retry or clear.'
      - alert: HizoBackupOld
        expr: 'time() - max by (job) (hizo_backup_timestamp_seconds > 0) > 2 * 86400'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The newest backup is {{ $value | humanizeDuration }} old'
          description: 'hizo backup list; the leader''s log says why none was made since.'
      - alert: HizoBackupFails
        expr: 'increase(hizo_backup_failures_total[3h]) > 0'
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'Backups are failing on {{ $labels.instance }}'
          description: 'Its log says why. It retries with a backoff from one minute to one hour.'
      - alert: HizoAuditSinkFails
        expr: 'max by (job) (hizo_audit_sinks_failing) > 0'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'An audit sink is failing'
          description: 'hizo audit sink status says which and why. It catches up when its receiver is back.'
      - alert: HizoAuditSinkBehind
        expr: 'min by (job) (hizo_audit_sink_lag_seconds) > 2 * 3600'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'An audit sink is more than two hours behind'
          description: 'hizo audit sink status. Its receiver is down, hangs or is too slow.'
      - alert: HizoAuditSinkSkips
        expr: 'max by (job) (delta(hizo_audit_sink_skipped_records[3h])) > 0'
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'An audit sink skipped records'
          description: 'hizo audit search --action sink.skip names them; then hizo audit sink resend.'
      - alert: HizoAuditSinkChange
        expr: 'max by (job) (hizo_audit_sink_changes) > 0'
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: 'A change to an audit sink or the retention is pending'
          description: 'hizo audit sink list. If nobody knows why: hizo audit sink cancel.'
      - alert: HizoShareMissing
        expr: 'max by (job) (hizo_members{state="without_share"}) > 0 and max by (job) (hizo_share_threshold) > 0'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'A voter has no current share of the root key'
          description: 'Unsealing by quorum has one node less to rely on: hizo cluster members.'
      - alert: HizoMemberUnapproved
        expr: 'max by (job) (hizo_members{state="unapproved"}) > 0'
        for: 1h
        labels: {severity: info}
        annotations:
          summary: 'A node is waiting for approval'
          description: 'hizo cluster members; then approve or remove it.'
      - alert: HizoMemberQuarantined
        expr: 'max by (job) (hizo_members{state="quarantined"}) > 0'
        for: 0m
        labels: {severity: info}
        annotations:
          summary: 'A node is quarantined'
          description: 'It gets no shares and carries no Raft streams: remove it, or lift the quarantine.'
      - alert: HizoCertificateNotRenewed
        expr: 'hizo_certificate_expiry_timestamp_seconds{certificate="node"} - time() < 300 * 86400'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of {{ $labels.instance }} was not renewed in time'
          description: 'It is valid for two years and is renewed after one. The leader''s log says why that failed.'
      - alert: HizoCAExpires
        expr: 'min by (job) (hizo_certificate_expiry_timestamp_seconds{certificate="ca"}) - time() < 365 * 86400'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The CA that clients pin expires within a year'
          description: 'Plan for a new one.'
      - alert: HizoCatchUpNearLimit
        expr: 'hizo_log_catch_up_bytes / hizo_log_catch_up_limit_bytes > 0.75'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its log limit for lagging members'
          description: 'Above the limit, that member is sent the whole state again. hizo cluster members names it. Repair or remove it, or raise raft.catch_up_mib.'
      - alert: HizoSnapshotsMissing
        expr: 'hizo_log_bytes_after_snapshot > 512 * 1024 * 1024'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has taken no snapshot for {{ $value | humanize1024 }}B of log'
          description: 'Its Raft log and its startup time keep growing. Its log says why (hizo_snapshot_failures_total).'

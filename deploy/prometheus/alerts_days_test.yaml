# promtool test rules alerts_days_test.yaml: tests of alerts that fire after days. They use longer intervals than alerts_test.yaml.
rule_files: [alerts.yaml]
evaluation_interval: 30m
tests:
  - name: the backup's age is told, not its time
    interval: 30m
    input_series:
      - {series: 'hizo_backup_timestamp_seconds{job="hizo",instance="n1"}', values: '3600x150'}
    alert_rule_test:
      - eval_time: 73h
        alertname: HizoBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: The newest backup is 3d 0h 0m 0s old
              description: "hizo backup list; the leader's log says why none was made since."
  - name: one SecurityEngineer for more than a day
    interval: 30m
    input_series:
      - {series: 'hizo_security_engineers{job="hizo",instance="n1"}', values: '2x20 1x100'}
    alert_rule_test:
      - {eval_time: 20h, alertname: HizoOneSecurityEngineer, exp_alerts: []}
      - eval_time: 40h
        alertname: HizoOneSecurityEngineer
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: Only one SecurityEngineer is enabled
              description: "If that user leaves or forgets the password, key holders have to let another one in. Grant the role to a second user: hizo role grant SecurityEngineer NAME."
  - name: key holders let a SecurityEngineer in
    interval: 30m
    input_series:
      - {series: 'hizo_cluster_time_seconds{job="hizo",instance="n1"}', values: '1750000000+1800x100'}
      - {series: 'hizo_break_glass_timestamp_seconds{job="hizo",instance="n1"}', values: '0x9 1750018000x90'}
    alert_rule_test:
      - {eval_time: 4h, alertname: HizoBreakGlassUsed, exp_alerts: []}
      - eval_time: 6h
        alertname: HizoBreakGlassUsed
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: Key holders approved a new SecurityEngineer
              description: "If nobody knows why: hizo audit search --action access.enroll, and hizo role list."
      - {eval_time: 40h, alertname: HizoBreakGlassUsed, exp_alerts: []}
  - name: an audit sink fails
    interval: 30m
    input_series:
      - {series: 'hizo_audit_sinks_failing{job="hizo",instance="n1"}', values: '0x3 1x9'}
    alert_rule_test:
      - {eval_time: 1h, alertname: HizoAuditSinkFails, exp_alerts: []}
      - eval_time: 3h
        alertname: HizoAuditSinkFails
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: An audit sink is failing
              description: "hizo audit sink status says which and why. It catches up when its receiver is back."
  - name: an audit sink is more than two hours behind
    interval: 30m
    input_series:
      - {series: 'hizo_audit_sink_lag_seconds{job="hizo",instance="n1"}', values: '3600x3 9000x9'}
    alert_rule_test:
      - {eval_time: 1h, alertname: HizoAuditSinkBehind, exp_alerts: []}
      - eval_time: 3h
        alertname: HizoAuditSinkBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: An audit sink is more than two hours behind
              description: "hizo audit sink status. Its receiver is down, hangs or is too slow."
  - name: an audit sink went on without some records
    interval: 30m
    input_series:
      - {series: 'hizo_audit_sink_skipped_records{job="hizo",instance="n1"}', values: '5x3 6x9'}
    alert_rule_test:
      - {eval_time: 1h, alertname: HizoAuditSinkSkips, exp_alerts: []}
      - eval_time: 3h
        alertname: HizoAuditSinkSkips
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: An audit sink skipped records
              description: "hizo audit search --action sink.skip names them; then hizo audit sink resend."
  - name: a change to an audit sink or the retention is pending
    interval: 30m
    input_series:
      - {series: 'hizo_audit_sink_changes{job="hizo",instance="n1"}', values: '0x3 1x9'}
    alert_rule_test:
      - {eval_time: 1h, alertname: HizoAuditSinkChange, exp_alerts: []}
      - eval_time: 3h
        alertname: HizoAuditSinkChange
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo}
            exp_annotations:
              summary: A change to an audit sink or the retention is pending
              description: "hizo audit sink list. If nobody knows why: hizo audit sink cancel."

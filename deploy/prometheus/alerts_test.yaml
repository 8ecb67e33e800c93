# promtool test rules alerts_test.yaml: tests that the alerts fire when they should, and only then.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster is quiet
    interval: 15s
    input_series:
      - {series: 'up{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'up{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'up{job="hizo",instance="n3"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n3"}', values: '1x80'}
      - {series: 'hizo_leader{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'hizo_leader{job="hizo",instance="n2"}', values: '0x80'}
      - {series: 'hizo_members{job="hizo",instance="n1",state="voter"}', values: '3x80'}
      - {series: 'hizo_audit_unsigned_records{job="hizo",instance="n1"}', values: '0x80'}
      - {series: 'hizo_checkpoint_age_seconds{job="hizo",instance="n1"}', values: '0+15x80'}
      - {series: 'hizo_disk_low{job="hizo",instance="n1"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 20m, alertname: HizoNoLeader, exp_alerts: []}
      - {eval_time: 20m, alertname: HizoQuorumAtRisk, exp_alerts: []}
      - {eval_time: 20m, alertname: HizoCheckpointsMissing, exp_alerts: []}
      - {eval_time: 20m, alertname: HizoDiskLow, exp_alerts: []}
  - name: two of three are left, and nobody leads
    interval: 15s
    input_series:
      - {series: 'up{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'up{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'up{job="hizo",instance="n3"}', values: '0x80'}
      - {series: 'hizo_voter{job="hizo",instance="n3"}', values: '_x80'}
      - {series: 'hizo_leader{job="hizo",instance="n1"}', values: '0x80'}
      - {series: 'hizo_leader{job="hizo",instance="n2"}', values: '0x80'}
      - {series: 'hizo_members{job="hizo",instance="n1",state="voter"}', values: '3x80'}
      - {series: 'hizo_audit_unsigned_records{job="hizo",instance="n1"}', values: '7x80'}
      - {series: 'hizo_checkpoint_age_seconds{job="hizo",instance="n1"}', values: '0+15x80'}
      - {series: 'hizo_disk_low{job="hizo",instance="n2"}', values: '0x40 1x40'}
    alert_rule_test:
      - eval_time: 5m
        alertname: HizoNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: 'The cluster has no leader: reads and writes fail'
              description: "A majority of the voters has to be up and to reach each other at the peers' port. If that majority is lost permanently: docs/operate/disaster-recovery.md."
      - eval_time: 10m
        alertname: HizoQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: The next node failure will lose quorum
              description: Bring the missing nodes back. If a disk is lost permanently, replace the node.
      - eval_time: 15m
        alertname: HizoCheckpointsMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: The audit log grows without signed checkpoints
              description: 'A majority of the members must sign. A node that does not sign logs the reason: its state may have been rolled back.'
      - eval_time: 15m
        alertname: HizoDiskLow
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo, instance: n2}
            exp_annotations:
              summary: n2 is low on disk space and cannot be the leader
              description: Free up space on the file system of data_dir. The node then recovers automatically. If all voters are low on space, only administrators are served (docs/operate/outages.md).
  - name: nobody is left
    interval: 15s
    input_series:
      - {series: 'up{job="hizo",instance="n1"}', values: '1x10 0x40'}
      - {series: 'up{job="hizo",instance="n2"}', values: '1x10 0x40'}
      - {series: 'hizo_leader{job="hizo",instance="n1"}', values: '1x10 stale'}
      - {series: 'hizo_leader{job="hizo",instance="n2"}', values: '0x10 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: HizoNoLeader, exp_alerts: []}
      - eval_time: 5m
        alertname: HizoNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations: &noleader
              summary: 'The cluster has no leader: reads and writes fail'
              description: "A majority of the voters has to be up and to reach each other at the peers' port. If that majority is lost permanently: docs/operate/disaster-recovery.md."
  - name: one cluster does not hide another
    interval: 15s
    input_series:
      - {series: 'hizo_leader{job="hizo",instance="n1"}', values: '1x40'}
      - {series: 'hizo_leader{job="hizo-lab",instance="l1"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 5m
        alertname: HizoNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo-lab}
            exp_annotations: *noleader
  - name: three of four voters are a majority, two are none
    interval: 15s
    input_series:
      - {series: 'hizo_voter{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n3"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n4"}', values: '1x40 stale'}
      - {series: 'hizo_members{job="hizo",instance="n1",state="voter"}', values: '4x80'}
    alert_rule_test:
      - {eval_time: 9m, alertname: HizoQuorumAtRisk, exp_alerts: []}
      - eval_time: 18m
        alertname: HizoQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: The next node failure will lose quorum
              description: Bring the missing nodes back. If a disk is lost permanently, replace the node.
  - name: a node without a vote does not make up for a voter
    interval: 15s
    input_series:
      - {series: 'hizo_voter{job="hizo",instance="n1"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n2"}', values: '1x80'}
      - {series: 'hizo_voter{job="hizo",instance="n4"}', values: '0x80'}
      - {series: 'hizo_members{job="hizo",instance="n1",state="voter"}', values: '3x80'}
    alert_rule_test:
      - eval_time: 10m
        alertname: HizoQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: The next node failure will lose quorum
              description: Bring the missing nodes back. If a disk is lost permanently, replace the node.
  - name: a member needs most of the log that may be kept for it
    interval: 15s
    input_series:
      - {series: 'hizo_log_catch_up_bytes{job="hizo",instance="n1"}', values: '500x20 800x20'}
      - {series: 'hizo_log_catch_up_limit_bytes{job="hizo",instance="n1"}', values: '1000x41'}
    alert_rule_test:
      - {eval_time: 4m, alertname: HizoCatchUpNearLimit, exp_alerts: []}
      - eval_time: 9m
        alertname: HizoCatchUpNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo, instance: n1}
            exp_annotations:
              summary: 'n1 uses 80% of its log limit for lagging members'
              description: 'Above the limit, that member is sent the whole state again. hizo cluster members names it. Repair or remove it, or raise raft.catch_up_mib.'
  - name: one seal fails, and then all
    interval: 15s
    input_series:
      - {series: 'hizo_seal_healthy{job="hizo",instance="n1"}', values: '0x80'}
      - {series: 'hizo_seal_healthy{job="hizo",instance="n2"}', values: '1x40 0x40'}
      - {series: 'hizo_seal_healthy{job="hizo",instance="n3"}', values: '1x40 0x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: HizoSealsDown, exp_alerts: []}
      - eval_time: 12m
        alertname: HizoSealsDown
        exp_alerts:
          - exp_labels: {severity: critical, job: hizo}
            exp_annotations:
              summary: The HSMs of at least half of the nodes are unreachable
              description: 'Clients are served, but a restart or a broken connection can now stop the cluster: docs/operate/outages.md.'
  - name: secrets are due while the leader changes
    interval: 1m
    input_series:
      - {series: 'hizo_secrets_due{job="hizo",instance="n1",state="expired"}', values: '2x9 stale'}
      - {series: 'hizo_secrets_due{job="hizo",instance="n2",state="expired"}', values: '_x12 2x10'}
      - {series: 'hizo_secrets_due{job="hizo",instance="n1",state="unused"}', values: '7x22'}
    alert_rule_test:
      - eval_time: 20m
        alertname: HizoSecretsDue
        exp_alerts:
          - exp_labels: {severity: warning, job: hizo, state: expired}
            exp_annotations:
              summary: 2 secrets are due for renewal (expired)
              description: hizo status shows which, and their owners.

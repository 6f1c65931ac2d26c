# Tests the rules in alerts.yml: `promtool test rules alerts.test.yml`. Each test has series that must raise its alert,
# and similar ones that must not. The clock starts at 0, so an earlier timestamp is negative.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: QuorateNodeDown
    interval: 1m
    input_series:
      - series: 'up{job="quorate", instance="a"}'
        values: 1 0x5
      - series: 'up{job="quorate", instance="b"}'
        values: 1x5
      - series: 'up{job="other"}'
        values: 0x5
    alert_rule_test:
      - { alertname: QuorateNodeDown, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: "a does not respond to scrapes."

  - name: QuorateNodeFailed
    interval: 1m
    input_series:
      - series: 'quorate_node_live{job="quorate", instance="a"}'
        values: 1 0
      - series: 'quorate_node_live{job="quorate", instance="b"}'
        values: 1 1
    alert_rule_test:
      - { alertname: QuorateNodeFailed, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateNodeFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "a has stopped serving. Check its disk, and restart it."

  - name: QuorateNodeNotReady
    interval: 1m
    input_series:
      - series: 'quorate_node_ready{job="quorate", instance="a"}'
        values: 0x6
      - series: 'quorate_node_ready{job="quorate", instance="b"}'
        values: 0 0 1x4
    alert_rule_test:
      - { alertname: QuorateNodeNotReady, eval_time: 4m, exp_alerts: [] }
      - alertname: QuorateNodeNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: "a cannot serve. Its /ready page lists the reasons."

  - name: QuorateGroupWithoutLeader
    interval: 1m
    input_series:
      - series: 'quorate_cluster_leaderless_groups{job="quorate", instance="a"}'
        values: 1 0 2 2
      - series: 'quorate_cluster_leaderless_groups{job="quorate", instance="b"}'
        values: 0x3
    alert_rule_test:
      - { alertname: QuorateGroupWithoutLeader, eval_time: 2m, exp_alerts: [] }
      - alertname: QuorateGroupWithoutLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate }
            exp_annotations:
              summary: "A node knows no leader for a group. Start the nodes that are down, or repair the network."

  - name: QuorateReplicaMissing
    interval: 1m
    input_series:
      - series: 'quorate_group_replica_responding{job="quorate", instance="a", group="1", node="c"}'
        values: 0 0 0 stale
      - series: 'quorate_group_replica_responding{job="quorate", instance="b", group="1", node="c"}'
        values: _ _ _ 0x3
      - series: 'quorate_group_replica_responding{job="quorate", instance="b", group="1", node="a"}'
        values: 1x6
    alert_rule_test:
      - { alertname: QuorateReplicaMissing, eval_time: 4m, exp_alerts: [] }
      - alertname: QuorateReplicaMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, node: c }
            exp_annotations:
              summary: "A replica on node c does not respond. Start or replace the node."

  - name: QuorateLinkBroken
    interval: 1m
    input_series:
      - series: 'quorate_node_broken_links{job="quorate", instance="a", state="relayed"}'
        values: 1x6
      - series: 'quorate_node_broken_links{job="quorate", instance="b", state="relayed"}'
        values: 1 1 0x4
      - series: 'quorate_node_broken_links{job="quorate", instance="b", state="unreachable"}'
        values: 1x6
    alert_rule_test:
      - { alertname: QuorateLinkBroken, eval_time: 4m, exp_alerts: [] }
      - alertname: QuorateLinkBroken
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a, state: relayed }
            exp_annotations:
              summary: "a reaches a member only through a relay. Its /ready page names the link."

  - name: QuorateOperationsFailing
    interval: 1m
    input_series:
      - series: 'quorate_operations_total{job="quorate", instance="a", operation="put"}'
        values: 0+100x10
      - series: 'quorate_operation_errors_total{job="quorate", instance="a", operation="put", code="TIMEOUT"}'
        values: 0+2x10
      - series: 'quorate_operations_total{job="quorate", instance="b", operation="put"}'
        values: 0+1000x10
      - series: 'quorate_operation_errors_total{job="quorate", instance="b", operation="put", code="TIMEOUT"}'
        values: 0+2x10
      - series: 'quorate_operation_errors_total{job="quorate", instance="b", operation="put", code="CONDITION_FAILED"}'
        values: 0+500x10
    alert_rule_test:
      - { alertname: QuorateOperationsFailing, eval_time: 4m, exp_alerts: [] }
      - alertname: QuorateOperationsFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "More than 1% of the operations on a time out or are refused."

  - name: QuorateCertificateExpiresSoon
    interval: 1m
    input_series:
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", index="0"}'
        values: 604900x3
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", index="1"}'
        values: 9000000x3
    alert_rule_test:
      - { alertname: QuorateCertificateExpiresSoon, eval_time: 1m, exp_alerts: [] }
      - alertname: QuorateCertificateExpiresSoon
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: "A certificate of a expires within a week. Replace it."

  - name: QuorateFrequentElections
    interval: 1m
    input_series:
      - series: 'quorate_group_elections_total{job="quorate", instance="a", group="1"}'
        values: 0+1x15
      - series: 'quorate_group_elections_total{job="quorate", instance="a", group="2"}'
        values: 50x7 53x7
    alert_rule_test:
      - { alertname: QuorateFrequentElections, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateFrequentElections
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, group: "1" }
            exp_annotations:
              summary: "Group 1 keeps changing its leader. Check the network and the disks."

  - name: QuorateReplicationLag
    interval: 1m
    input_series:
      - series: 'quorate_group_replication_lag_entries{job="quorate", instance="a", group="1", node="b"}'
        values: 20000x10
      - series: 'quorate_group_replication_lag_entries{job="quorate", instance="a", group="1", node="c"}'
        values: 9000x10
    alert_rule_test:
      - { alertname: QuorateReplicationLag, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateReplicationLag
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, node: b }
            exp_annotations:
              summary: "A replica on node b is far behind its leader."

  - name: QuorateSlowFsync
    interval: 1m
    input_series:
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="a", le="0.25"}'
        values: 0+980x15
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="a", le="0.5"}'
        values: 0+1000x15
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}'
        values: 0+1000x15
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="b", le="0.25"}'
        values: 0+995x15
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="b", le="0.5"}'
        values: 0+1000x15
      - series: 'quorate_log_fsync_duration_seconds_bucket{job="quorate", instance="b", le="+Inf"}'
        values: 0+1000x15
    alert_rule_test:
      - { alertname: QuorateSlowFsync, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateSlowFsync
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: "More than 1% of the fsyncs on a take over 250 ms."

  - name: QuorateSlowOperations
    interval: 1m
    input_series:
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="put", le="1"}'
        values: 0+980x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="put", le="2.5"}'
        values: 0+1000x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="put", le="+Inf"}'
        values: 0+1000x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="get", le="1"}'
        values: 0+995x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="get", le="2.5"}'
        values: 0+1000x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="get", le="+Inf"}'
        values: 0+1000x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="scan", le="1"}'
        values: 0+500x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="scan", le="2.5"}'
        values: 0+1000x15
      - series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="a", operation="scan", le="+Inf"}'
        values: 0+1000x15
    alert_rule_test:
      - { alertname: QuorateSlowOperations, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateSlowOperations
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a, operation: put }
            exp_annotations:
              summary: "More than 1% of the put calls on a take over a second."

  - name: QuorateDiskAlmostFull
    interval: 1m
    input_series:
      - series: 'quorate_disk_free_bytes{job="quorate", instance="a"}'
        values: 11 9x6
      - series: 'quorate_disk_size_bytes{job="quorate", instance="a"}'
        values: 100x7
    alert_rule_test:
      - { alertname: QuorateDiskAlmostFull, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateDiskAlmostFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "Less than 10% of the disk of a is free."

  - name: QuorateDiskSpaceLow
    interval: 1m
    input_series:
      - series: 'quorate_disk_space_low{job="quorate", instance="a"}'
        values: 0 1x6
    alert_rule_test:
      - { alertname: QuorateDiskSpaceLow, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateDiskSpaceLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, instance: a }
            exp_annotations:
              summary: "The free disk space of a is near its reserve."

  - name: QuorateDiskFull
    interval: 1m
    input_series:
      - series: 'quorate_disk_space_full{job="quorate", instance="a"}'
        values: 0 1x6
    alert_rule_test:
      - { alertname: QuorateDiskFull, eval_time: 1m, exp_alerts: [] }
      - alertname: QuorateDiskFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "The free disk space of a is below its reserve."

  - name: QuorateWritesRefused
    interval: 1m
    input_series:
      - series: 'quorate_cluster_full_groups{job="quorate", instance="a"}'
        values: 0 1x6
    alert_rule_test:
      - { alertname: QuorateWritesRefused, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateWritesRefused
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "a reports that writes are refused for lack of disk space."

  - name: QuorateReplicaCorrupt
    interval: 1m
    input_series:
      - series: 'quorate_node_failed_replicas{job="quorate", instance="a"}'
        values: 1x30
      - series: 'quorate_node_failed_replicas{job="quorate", instance="b"}'
        values: 1x10 0x20
    alert_rule_test:
      - { alertname: QuorateReplicaCorrupt, eval_time: 29m, exp_alerts: [] }
      - alertname: QuorateReplicaCorrupt
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a }
            exp_annotations:
              summary: "A corrupt replica on a has not been rebuilt."

  - name: QuorateReplicasDiffer
    interval: 1m
    input_series:
      - series: 'quorate_check_differing_groups{job="quorate", instance="a"}'
        values: 0 1
      - series: 'quorate_check_differing_groups{job="quorate", instance="b"}'
        values: 0 0
    alert_rule_test:
      - { alertname: QuorateReplicasDiffer, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateReplicasDiffer
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate }
            exp_annotations:
              summary: "Replicas differ and were not repaired. Run `quorate check`."

  - name: QuorateCheckOverdue
    interval: 1m
    input_series:
      - series: 'quorate_check_last_timestamp_seconds{job="quorate", instance="a"}'
        values: -172700x2
      - series: 'quorate_check_last_timestamp_seconds{job="quorate", instance="b"}'
        values: -900000x2
    alert_rule_test:
      - { alertname: QuorateCheckOverdue, eval_time: 1m, exp_alerts: [] }
      - alertname: QuorateCheckOverdue
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "No check of all replicas has ended for two days."

  - name: QuorateCheckIncomplete
    interval: 5m
    input_series:
      - series: 'quorate_check_last_outcome{job="quorate", outcome="incomplete"}'
        values: 1x600
      - series: 'quorate_check_last_outcome{job="other", outcome="incomplete"}'
        values: 1x288 0x312
      - series: 'quorate_check_last_outcome{job="healthy", outcome="equal"}'
        values: 1x600
    alert_rule_test:
      - { alertname: QuorateCheckIncomplete, eval_time: 47h, exp_alerts: [] }
      - alertname: QuorateCheckIncomplete
        eval_time: 48h
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "No check has compared all replicas for two days. Run `quorate check` for the reason."

  - name: QuorateArchiveBehind
    interval: 1m
    input_series:
      - series: 'quorate_archive_age_seconds{job="quorate", instance="a"}'
        values: 60+60x60
      - series: 'quorate_node_info{job="quorate", instance="a"}'
        values: 1x60
    alert_rule_test:
      - { alertname: QuorateArchiveBehind, eval_time: 2m, exp_alerts: [] }
      - { alertname: QuorateNeverBackedUp, eval_time: 1h, exp_alerts: [] }
      - alertname: QuorateArchiveBehind
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate }
            exp_annotations:
              summary: "The archive has no recent restore point. Run `quorate status` for the reason."

  - name: QuorateBackupOverdue
    interval: 1m
    input_series:
      - series: 'quorate_backup_last_timestamp_seconds{job="quorate", instance="a"}'
        values: -93500x2
      - series: 'quorate_backup_last_timestamp_seconds{job="quorate", instance="b"}'
        values: -900000x2
    alert_rule_test:
      - { alertname: QuorateBackupOverdue, eval_time: 1m, exp_alerts: [] }
      - alertname: QuorateBackupOverdue
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "The last backup is more than 26 hours old."

  - name: QuorateNeverBackedUp
    interval: 1m
    input_series:
      - series: 'quorate_node_info{job="quorate", instance="a"}'
        values: 1x60
      - series: 'quorate_node_info{job="quorate-2", instance="b"}'
        values: 1x60
      - series: 'quorate_backup_last_timestamp_seconds{job="quorate-2", instance="b"}'
        values: 0x60
    alert_rule_test:
      - { alertname: QuorateNeverBackedUp, eval_time: 59m, exp_alerts: [] }
      - alertname: QuorateNeverBackedUp
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "The cluster has no backup. Run `quorate backup`."

  - name: QuorateQueueBacklog
    interval: 1m
    input_series:
      - series: 'quorate_queue_oldest_waiting_seconds{job="quorate", instance="a", queue="mail"}'
        values: 600+60x6
      - series: 'quorate_queue_oldest_waiting_seconds{job="quorate", instance="a", queue="pdf"}'
        values: 400x6
      - series: 'quorate_queue_oldest_waiting_seconds{job="quorate", instance="b", queue="pdf"}'
        values: 400x6
      - series: 'quorate_queue_paused{job="quorate", instance="a", queue="mail"}'
        values: 0x6
      - series: 'quorate_queue_oldest_waiting_seconds{job="quorate", instance="a", queue="held"}'
        values: 600+60x6
      - series: 'quorate_queue_paused{job="quorate", instance="a", queue="held"}'
        values: 1x6
    alert_rule_test:
      - { alertname: QuorateQueueBacklog, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateQueueBacklog
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, queue: mail }
            exp_annotations:
              summary: "A job in queue mail has waited for over ten minutes. Check its workers."

  - name: QuorateQueuePaused
    interval: 4m
    input_series:
      - series: 'quorate_queue_paused{job="quorate", instance="a", queue="mail"}'
        values: 1x360
      - series: 'quorate_queue_paused{job="quorate", instance="a", queue="pdf"}'
        values: 0x360
    alert_rule_test:
      - { alertname: QuorateQueuePaused, eval_time: 23h59m, exp_alerts: [] }
      - alertname: QuorateQueuePaused
        eval_time: 1d
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, queue: mail }
            exp_annotations:
              summary: "Queue mail has been paused for a day."

  - name: QuorateQueueJobRunsLong
    interval: 1m
    input_series:
      - series: 'quorate_queue_oldest_running_seconds{job="quorate", instance="a", queue="mail"}'
        values: 3600+60x6
      - series: 'quorate_queue_oldest_running_seconds{job="quorate", instance="a", queue="pdf"}'
        values: 2000x6
      - series: 'quorate_queue_oldest_running_seconds{job="quorate", instance="b", queue="pdf"}'
        values: 2000x6
    alert_rule_test:
      - { alertname: QuorateQueueJobRunsLong, eval_time: 5m, exp_alerts: [] }
      - alertname: QuorateQueueJobRunsLong
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, queue: mail }
            exp_annotations:
              summary: "A job in queue mail has been running for over an hour. Its handler may hang."

  - name: QuorateQueueAttemptsFailing
    interval: 1m
    input_series:
      - series: 'quorate_queue_attempts_total{job="quorate", instance="a", queue="mail", outcome="failed"}'
        values: 0+3x12
      - series: 'quorate_queue_attempts_total{job="quorate", instance="b", queue="mail", outcome="dead-lettered"}'
        values: 0+3x12
      - series: 'quorate_queue_attempts_total{job="quorate", instance="b", queue="mail", outcome="completed"}'
        values: 0+4x12
      - series: 'quorate_queue_attempts_total{job="quorate", instance="a", queue="pdf", outcome="failed"}'
        values: 0+3x12
      - series: 'quorate_queue_attempts_total{job="quorate", instance="b", queue="pdf", outcome="deferred"}'
        values: 0+9x12
      - series: 'quorate_queue_attempts_total{job="quorate", instance="a", queue="idle", outcome="failed"}'
        values: 7x12
    alert_rule_test:
      - { alertname: QuorateQueueAttemptsFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateQueueAttemptsFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, queue: mail }
            exp_annotations:
              summary: "Most attempts in queue mail fail. The log of its workers has the errors."

  - name: QuorateQueueJobsFailed
    interval: 1m
    input_series:
      - series: 'quorate_queue_jobs{job="quorate", instance="a", queue="mail", state="failed"}'
        values: 0 1
      - series: 'quorate_queue_jobs{job="quorate", instance="a", queue="pdf", state="waiting"}'
        values: 5 5
    alert_rule_test:
      - { alertname: QuorateQueueJobsFailed, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateQueueJobsFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate, queue: mail }
            exp_annotations:
              summary: "Queue mail has jobs that failed for good."

  - name: QuorateQueuesUnreadable
    interval: 1m
    input_series:
      - series: 'quorate_queues_readable{job="quorate", instance="a"}'
        values: 0x12
      - series: 'quorate_queues_readable{job="quorate", instance="b"}'
        values: 1 0x11
    alert_rule_test:
      - { alertname: QuorateQueuesUnreadable, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateQueuesUnreadable
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "No node can count the queues, so the other queue alerts cannot fire."

  - name: QuorateTotalsStopped
    interval: 1m
    input_series:
      - series: 'quorate_totals{job="quorate", instance="a", state="stopped"}'
        values: 0 1
      - series: 'quorate_totals{job="quorate", instance="a", state="ready"}'
        values: 5 4
    alert_rule_test:
      - { alertname: QuorateTotalsStopped, eval_time: 0m, exp_alerts: [] }
      - alertname: QuorateTotalsStopped
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate }
            exp_annotations:
              summary: "Some totals refuse reads, because their function fails for a value. `quorate totals` names its key."

  - name: QuorateTotalsBehind
    interval: 1m
    input_series:
      - series: 'quorate_totals_max_lag_writes{job="quorate", instance="a"}'
        values: 9000 10000x11
    alert_rule_test:
      - { alertname: QuorateTotalsBehind, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateTotalsBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "Some totals are at least 10,000 writes behind. `quorate totals` names them."

  - name: QuorateTotalsUnreadable
    interval: 1m
    input_series:
      - series: 'quorate_totals_readable{job="quorate", instance="a"}'
        values: 0x12
      - series: 'quorate_totals_readable{job="quorate", instance="b"}'
        values: 1 0x11
    alert_rule_test:
      - { alertname: QuorateTotalsUnreadable, eval_time: 10m, exp_alerts: [] }
      - alertname: QuorateTotalsUnreadable
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: quorate }
            exp_annotations:
              summary: "No node can list the totals, so the other alerts of totals cannot fire."

# Prometheus alert rules for quorate. docs/monitoring.md describes the metrics.
#
# The rules assume one scrape job per cluster, whose name starts with "quorate". Adapt the thresholds to your service,
# and run `promtool test rules alerts.test.yml` after a change.
groups:
  - name: quorate-availability
    rules:
      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes."
      - alert: QuorateNodeFailed
        expr: quorate_node_live == 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has stopped serving. Check its disk, and restart it."
      - alert: QuorateNodeNotReady
        expr: quorate_node_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve. Its /ready page lists the reasons."
      - alert: QuorateGroupWithoutLeader
        expr: max by (job) (quorate_cluster_leaderless_groups) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A node knows no leader for a group. Start the nodes that are down, or repair the network."
      # The aggregation keeps a change of leader from restarting the five minutes.
      - alert: QuorateReplicaMissing
        expr: min by (job, node) (quorate_group_replica_responding) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replica on node {{ $labels.node }} does not respond. Start or replace the node."
      # A node that is down counts as `unreachable` on all its peers, and has its own alerts.
      - alert: QuorateLinkBroken
        expr: quorate_node_broken_links{state="relayed"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches a member only through a relay. Its /ready page names the link."
      - alert: QuorateOperationsFailing
        expr: |
          sum by (job, instance) (
            rate(quorate_operation_errors_total{code=~"TIMEOUT|OUTCOME_UNKNOWN|UNAVAILABLE|OVERLOADED|CONFLICT"}[5m])
          ) / sum by (job, instance) (rate(quorate_operations_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 1% of the operations on {{ $labels.instance }} time out or are refused."
      - alert: QuorateCertificateExpiresSoon
        expr: min by (job, instance) (quorate_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within a week. Replace it."

  - name: quorate-performance
    rules:
      - alert: QuorateFrequentElections
        expr: max by (job, group) (increase(quorate_group_elections_total[15m])) > 10
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} keeps changing its leader. Check the network and the disks."
      - alert: QuorateReplicationLag
        expr: max by (job, node) (quorate_group_replication_lag_entries) > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A replica on node {{ $labels.node }} is far behind its leader."
      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, rate(quorate_log_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1% of the fsyncs on {{ $labels.instance }} take over 250 ms."
      - alert: QuorateSlowOperations
        expr: histogram_quantile(0.99, rate(quorate_operation_duration_seconds_bucket{operation=~"get|put"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1% of the {{ $labels.operation }} calls on {{ $labels.instance }} take over a second."

  - name: quorate-data
    rules:
      - alert: QuorateDiskAlmostFull
        expr: quorate_disk_free_bytes / quorate_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Less than 10% of the disk of {{ $labels.instance }} is free."
      - alert: QuorateDiskSpaceLow
        expr: quorate_disk_space_low > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The free disk space of {{ $labels.instance }} is near its reserve."
      - alert: QuorateDiskFull
        expr: quorate_disk_space_full > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The free disk space of {{ $labels.instance }} is below its reserve."
      - alert: QuorateWritesRefused
        expr: quorate_cluster_full_groups > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that writes are refused for lack of disk space."
      - alert: QuorateReplicaCorrupt
        expr: quorate_node_failed_replicas > 0
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: "A corrupt replica on {{ $labels.instance }} has not been rebuilt."
      - alert: QuorateReplicasDiffer
        expr: max by (job) (quorate_check_differing_groups) > 0
        labels: { severity: critical }
        annotations:
          summary: "Replicas differ and were not repaired. Run `quorate check`."
      - alert: QuorateCheckOverdue
        expr: time() - max by (job) (quorate_check_last_timestamp_seconds) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "No check of all replicas has ended for two days."
      - alert: QuorateCheckIncomplete
        expr: min by (job) (quorate_check_last_outcome{outcome="incomplete"}) == 1
        for: 2d
        labels: { severity: warning }
        annotations:
          summary: "No check has compared all replicas for two days. Run `quorate check` for the reason."
      - alert: QuorateArchiveBehind
        expr: min by (job) (quorate_archive_age_seconds) > 120
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The archive has no recent restore point. Run `quorate status` for the reason."
      - alert: QuorateBackupOverdue
        expr: time() - max by (job) (quorate_backup_last_timestamp_seconds) > 26 * 3600 unless count by (job) (quorate_archive_age_seconds)
        labels: { severity: warning }
        annotations:
          summary: "The last backup is more than 26 hours old."
      - alert: QuorateNeverBackedUp
        expr: count by (job) (quorate_node_info) unless count by (job) (quorate_backup_last_timestamp_seconds or quorate_archive_age_seconds)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The cluster has no backup. Run `quorate backup`."

  # Every node reports the queues of the whole cluster, so these rules take the maximum and not the sum. Only the
  # attempts are counted by each node for its own workers.
  - name: quorate-queues
    rules:
      - alert: QuorateQueueBacklog
        expr: >
          max by (job, queue) (quorate_queue_oldest_waiting_seconds) > 600
          unless max by (job, queue) (quorate_queue_paused) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A job in queue {{ $labels.queue }} has waited for over ten minutes. Check its workers."
      - alert: QuorateQueuePaused
        expr: max by (job, queue) (quorate_queue_paused) == 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has been paused for a day."
      - alert: QuorateQueueJobRunsLong
        expr: max by (job, queue) (quorate_queue_oldest_running_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A job in queue {{ $labels.queue }} has been running for over an hour. Its handler may hang."
      - alert: QuorateQueueAttemptsFailing
        expr: >
          sum by (job, queue) (rate(quorate_queue_attempts_total{outcome=~"failed|dead-lettered"}[5m]))
          / sum by (job, queue) (rate(quorate_queue_attempts_total[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Most attempts in queue {{ $labels.queue }} fail. The log of its workers has the errors."
      # The stored dead letters also include those of a worker that is not scraped, or has exited since.
      - alert: QuorateQueueJobsFailed
        expr: max by (job, queue) (quorate_queue_jobs{state="failed"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has jobs that failed for good."
      - alert: QuorateQueuesUnreadable
        expr: max by (job) (quorate_queues_readable) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "No node can count the queues, so the other queue alerts cannot fire."

  # Every node reports the totals of the whole cluster too.
  - name: quorate-totals
    rules:
      - alert: QuorateTotalsStopped
        expr: max by (job) (quorate_totals{state="stopped"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Some totals refuse reads, because their function fails for a value. `quorate totals` names its key."
      - alert: QuorateTotalsBehind
        expr: max by (job) (quorate_totals_max_lag_writes) >= 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Some totals are at least 10,000 writes behind. `quorate totals` names them."
      - alert: QuorateTotalsUnreadable
        expr: max by (job) (quorate_totals_readable) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "No node can list the totals, so the other alerts of totals cannot fire."

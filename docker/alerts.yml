# Rules for Prometheus 2.42 and later. The runbook of each alert is the command to begin with.
groups:
  - name: prkdb-latencies
    rules:
      # A single operation is a call of its own, or travels in the stream Kv/Exchange.
      - record: prkdb:put_seconds:p99
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(prkdb_rpc_seconds_bucket{method=~"Kv/Put|Kv/Exchange.Put"}[5m]))) >= 0
      - record: prkdb:get_seconds:p99
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(prkdb_rpc_seconds_bucket{method=~"Kv/Get|Kv/Exchange.Get"}[5m]))) >= 0

  - name: prkdb
    rules:
      - alert: PrkdbNodeDown
        expr: up{job=~"prkdb.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: prkdb status

      - alert: PrkdbCritical
        expr: prkdb_problem{severity="critical"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}, and requests fail"
          runbook: prkdb status

      - alert: PrkdbDegraded
        expr: prkdb_problem{severity="degraded"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}"
          runbook: prkdb status

      - alert: PrkdbWritesFail
        expr: |
          sum by (job, instance) (rate(prkdb_rpc_requests_total{method=~"Kv/Put|Kv/Exchange.Put|Kv/BatchPut|Stream/Produce",
            code=~"internal|disk_full|unknown_outcome|no_leader"}[5m]))
          / sum by (job, instance) (rate(prkdb_rpc_requests_total{method=~"Kv/Put|Kv/Exchange.Put|Kv/BatchPut|Stream/Produce"}[5m]))
          > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 1 % of the writes to {{ $labels.instance }} fail"
          runbook: prkdb metrics --match rpc_requests --watch

      - alert: PrkdbDiskFills
        expr: |
          predict_linear(prkdb_disk_free_bytes[6h], 24 * 3600) < 0
          and prkdb_disk_free_bytes / prkdb_disk_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 24 hours"
          runbook: prkdb collection list

      - alert: PrkdbSyncSlow
        expr: histogram_quantile(0.99, rate(prkdb_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the syncs of {{ $labels.instance }} take over 100 ms"
          runbook: prkdb doctor

      - alert: PrkdbElections
        expr: max by (job, instance) (prkdb_term - min_over_time(prkdb_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "A shard of {{ $labels.instance }} had more than 3 elections in 15 minutes"
          runbook: prkdb shard list

      - alert: PrkdbReplicaBehind
        expr: prkdb_replica_lag > 100000 and delta(prkdb_replica_lag[5m]) >= 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} does not catch up with {{ $labels.instance }} in shard {{ $labels.shard }}"
          runbook: prkdb member list

      - alert: PrkdbGroupBehind
        expr: prkdb_group_lag_seconds > 600 and delta(prkdb_group_lag_seconds[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} on {{ $labels.instance }} is over 10 minutes behind, and falls further"
          runbook: prkdb consumer lag

      - alert: PrkdbRestarts
        expr: changes(process_start_time_seconds{job=~"prkdb.*"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted more than twice in 30 minutes"
          runbook: prkdb doctor

      - alert: PrkdbFilesRunOut
        expr: process_open_fds{job=~"prkdb.*"} / process_max_fds > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors"
          runbook: prkdb metrics --match 'fds|connections|segment_count'

      - alert: PrkdbCertificateExpires
        expr: (prkdb_certificate_expiry_timestamp_seconds - time()) / 86400 < 14
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          runbook: prkdb status

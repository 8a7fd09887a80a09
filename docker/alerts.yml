# Rules for Prometheus 2.42 and later. The description of an alert says what to do, its runbook is the command to begin with,
# and its guide is the section of the manual.
# An alert about the cluster has no label `instance`, so that it keeps firing when another node leads.
groups:
  - name: prkdb-records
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
      # Only a leader reports these. The last value counts for two minutes, which bridges an election.
      # Nodes before version 0.1.8 report only the age by the records' timestamps.
      - record: prkdb:group_lag_seconds
        expr: max by (job, group) (last_over_time(prkdb_group_wait_seconds[2m]) or last_over_time(prkdb_group_lag_seconds[2m]))
      - record: prkdb:group_missing_offsets
        expr: max by (job, group) (last_over_time(prkdb_group_missing_offsets[2m]))
      - record: prkdb:group_out_of_range
        expr: max by (job, group) (last_over_time(prkdb_group_out_of_range[2m]))
      - record: prkdb:replica_lag
        expr: max by (job, shard, node) (last_over_time(prkdb_replica_lag[2m]))
      # Every call that writes, by gRPC or by Kafka's protocol. The HTTP API makes gRPC calls.
      - record: prkdb:writes:rate5m
        expr: |
          sum by (job, code) (rate(prkdb_rpc_requests_total{method=~".*(Put|Delete|Expire|Produce|Commit|CommitOffsets)"}[5m]))

  - name: prkdb
    rules:
      - alert: PrkdbNodeDown
        expr: up{job=~"prkdb.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: Start the node, or check the network and its http address. If the node runs, check that the credentials of Prometheus have not expired.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#a-node-is-down

      - alert: PrkdbCritical
        expr: |
          prkdb_problem{severity="critical",code!~"no_quorum|leaderless_shard"} > 0
          or max by (job, code) (max_over_time(prkdb_problem{code=~"no_quorum|leaderless_shard"}[30s])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.instance $labels.job }} reports {{ $labels.code }}, and requests fail"
          description: Follow the hint of prkdb status. If a shard has lost its quorum, start the nodes that are down.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#runbooks

      - alert: PrkdbDegraded
        expr: |
          prkdb_problem{severity="degraded",code!~"node_down|clean_overdue"} > 0
          or max by (job, code) (max_over_time(prkdb_problem{code=~"node_down"}[30s])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.job }} reports {{ $labels.code }}"
          description: Follow the hint of prkdb status, before a second failure stops the cluster.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#runbooks

      - alert: PrkdbWritesFail
        expr: |
          sum by (job) (prkdb:writes:rate5m{code=~"internal|disk_full|index_memory|unknown_outcome|no_leader"})
          / sum by (job) (prkdb:writes:rate5m) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 1 % of the writes to {{ $labels.job }} fail"
          description: Find the error code that is increasing. For disk_full, free disk space. For no_leader, start the nodes that are down.
          runbook: prkdb metrics --match rpc_requests --watch
          guide: docs/guide/runbooks.md#writes-fail

      - alert: PrkdbDiskFills
        expr: |
          predict_linear(prkdb_disk_free_bytes[6h], 24 * 3600) < 0
          and prkdb_disk_free_bytes / prkdb_disk_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 24 hours"
          description: Shorten the retention of the largest collections, or enlarge the disk.
          runbook: prkdb collection list
          guide: docs/guide/runbooks.md#a-disk-is-full

      - alert: PrkdbSyncSlow
        expr: histogram_quantile(0.99, rate(prkdb_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the syncs of {{ $labels.instance }} take over 100 ms"
          description: Move other work off the disk, or use a faster one.
          runbook: prkdb doctor
          guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

      - alert: PrkdbElections
        expr: max by (job) (prkdb_term - min_over_time(prkdb_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "A shard of {{ $labels.job }} had more than 3 elections in 15 minutes"
          description: Look for lost packets, slow syncs and restarts, or raise serve --election-timeout.
          runbook: prkdb shard list
          guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

      - alert: PrkdbReplicaBehind
        expr: prkdb:replica_lag > 100000 and delta(prkdb:replica_lag[5m]) >= 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is not catching up in shard {{ $labels.shard }}"
          description: Check the disk and the network of that node.
          runbook: prkdb member list
          guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

      - alert: PrkdbGroupBehind
        expr: prkdb:group_lag_seconds > 600 unless prkdb:group_lag_seconds offset 5m - prkdb:group_lag_seconds >= 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} is over 10 minutes behind, and is not catching up"
          description: Start the consumers of the group, or add members.
          runbook: prkdb consumer lag
          guide: docs/guide/runbooks.md#a-group-lags

      - alert: PrkdbGroupOutOfRange
        expr: prkdb:group_out_of_range > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} has lost unread records, or its offset is beyond the end"
          description: Reset the group to the oldest remaining record, or delete the group if it is no longer used.
          runbook: prkdb consumer lag
          guide: docs/guide/runbooks.md#a-group-lags

      - alert: PrkdbGroupMissesOffset
        expr: prkdb:group_missing_offsets > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} has no offset in a partition with new records"
          description: Check whether its consumers hang. Before they restart, reset that partition, or they may skip its records.
          runbook: prkdb consumer lag
          guide: docs/guide/runbooks.md#a-group-lags

      - alert: PrkdbGroupSkippedRecords
        expr: sum by (job, instance) (increase(prkdb_group_skips_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A Kafka consumer of {{ $labels.job }} may have skipped records that were removed before it had committed them"
          description: The log of {{ $labels.instance }} has the group and the offsets. Raise the retention, or add consumers.
          runbook: prkdb consumer lag
          guide: docs/guide/runbooks.md#a-group-lags

      - alert: PrkdbRestarts
        expr: changes(process_start_time_seconds{job=~"prkdb.*"}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted more than twice in 30 minutes"
          description: Read the log of the node to see why it exited, and check for out-of-memory kills.
          runbook: prkdb doctor
          guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

      - alert: PrkdbFilesRunOut
        expr: process_open_fds{job=~"prkdb.*"} / process_max_fds > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors"
          description: Raise LimitNOFILE, or close idle connections.
          runbook: prkdb metrics --match 'fds|connections|segment_count'
          guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

      # A cluster that was never backed up counts from the start of its oldest node. An archive without lag is a backup too.
      - alert: PrkdbBackupOld
        expr: |
          time() - (max by (job) (prkdb_last_backup_timestamp_seconds) > 0
            or min by (job) (process_start_time_seconds{job=~"prkdb.*"})) > 26 * 3600
          unless min by (job) (min_over_time(prkdb_archive_lag_seconds[1h])) < 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has not completed a backup in the last 26 hours"
          description: Run journalctl -u prkdb-backup to see why the backup failed, or enable prkdb-backup.timer.
          runbook: prkdb backup rotate
          guide: docs/guide/runbooks.md#there-is-no-recent-backup

      - alert: PrkdbArchiveBehind
        expr: max by (job) (prkdb_archive_lag_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} is more than 5 minutes behind"
          description: Fix the cause that prkdb status reports.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#the-archive-has-a-problem

      - alert: PrkdbCleanOverdue
        expr: prkdb_problem{code="clean_overdue"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been unable to erase deleted data for a day"
          description: Fix the cause that prkdb status reports, and run prkdb clean --removable.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#deleted-data-stays-on-a-disk

      - alert: PrkdbMirrorBehind
        expr: time() - max by (job, collection) (last_over_time(prkdb_mirror_synced_timestamp_seconds[2m])) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror {{ $labels.collection }} in {{ $labels.job }} is more than 10 minutes behind its source"
          description: Unless this is its first copy, check the mirror's error, its process, and the open transactions at the source.
          runbook: prkdb mirror list
          guide: docs/guide/runbooks.md#a-mirror-is-behind

      - alert: PrkdbCertificateExpires
        expr: (prkdb_certificate_expiry_timestamp_seconds - time()) / 86400 < 14
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          description: Renew the certificate, and reload the node.
          runbook: prkdb status
          guide: docs/guide/runbooks.md#certificates-and-access

      - alert: PrkdbTokenExpires
        expr: min by (job, user) (prkdb_token_expiry_timestamp_seconds) > 0
        labels: {severity: warning}
        annotations:
          summary: "A token of {{ $labels.user }} in {{ $labels.job }} expires soon"
          description: Create another token, give it to the clients, and revoke the old one.
          runbook: prkdb token list
          guide: docs/guide/runbooks.md#certificates-and-access

      - alert: PrkdbReplicaRepaired
        expr: sum by (job, instance, cause) (increase(prkdb_repairs_total[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has rebuilt a replica in the last 24 hours: {{ $labels.cause }}"
          description: Nothing is lost. Check the disk of the node, and replace it if this happens again.
          runbook: prkdb doctor
          guide: docs/guide/runbooks.md#a-disk-is-lost-or-damaged

      - alert: PrkdbTransactionOld
        expr: max by (job) (prkdb_oldest_transaction_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "A Kafka transaction of {{ $labels.job }} has been open for more than 15 minutes"
          description: Readers of its partitions wait for it. Check its producer, or abort it with prkdb transaction abort.
          runbook: prkdb transaction list
          guide: docs/guide/runbooks.md#a-group-lags

      - alert: PrkdbSpaceQuotaFills
        expr: max by (job, collections) (prkdb_space_used_bytes / prkdb_space_quota_bytes) >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The collections {{ $labels.collections }} of {{ $labels.job }} have used 90 % of their space quota"
          description: At 100 % their writes are refused. Remove records, or raise the quota with prkdb quota set.
          runbook: prkdb quota list
          guide: docs/guide/runbooks.md#a-quota-is-used-up

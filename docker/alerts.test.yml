# promtool test rules alerts.test.yml
# In each case the alert fires for the instance or the cluster "bad", and does not fire for "good".
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: up{job="prkdb",instance="bad"}
        values: 0+0x5
      - series: up{job="prkdb",instance="good"}
        values: 1 1 1 1 1 0
    alert_rule_test:
      - alertname: PrkdbNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: critical}
            exp_annotations:
              summary: bad does not respond
              description: Start the node, or check the network and its http address. If the node runs, check that the credentials of Prometheus have not expired.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#a-node-is-down

  - interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="bad",code="damaged",severity="critical"}
        values: 1+0x5
      - series: prkdb_problem{job="prkdb",instance="good",code="damaged",severity="critical"}
        values: 0+0x5
    alert_rule_test:
      - alertname: PrkdbCritical
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: critical, code: damaged}
            exp_annotations:
              summary: bad reports damaged, and requests fail
              description: Follow the hint of prkdb status. If a shard has lost its quorum, start the nodes that are down.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#runbooks

  - interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="bad",code="drained",severity="degraded"}
        values: 1+0x20
      - series: prkdb_problem{job="prkdb",instance="good",code="drained",severity="degraded"}
        values: 0+0x10 1+0x10
    alert_rule_test:
      - alertname: PrkdbDegraded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning, code: drained}
            exp_annotations:
              summary: bad reports drained
              description: Follow the hint of prkdb status, before a second failure stops the cluster.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#runbooks

  - interval: 1m
    input_series:
      - series: prkdb_rpc_requests_total{job="bad",instance="a",method="Kv/Put",code="ok"}
        values: 0+1000x15
      - series: prkdb_rpc_requests_total{job="bad",instance="a",method="Stream/Produce",code="no_leader"}
        values: 0+20x15
      - series: prkdb_rpc_requests_total{job="good",instance="a",method="Kv/Put",code="ok"}
        values: 0+1000x15
      - series: prkdb_rpc_requests_total{job="good",instance="a",method="Stream/Produce",code="no_leader"}
        values: 0+5x15
    alert_rule_test:
      - alertname: PrkdbWritesFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: bad, severity: critical}
            exp_annotations:
              summary: More than 1 % of the writes to bad fail
              description: Find the error code that is increasing. For disk_full, free disk space. For no_leader, start the nodes that are down.
              runbook: prkdb metrics --match rpc_requests --watch
              guide: docs/guide/runbooks.md#writes-fail

  - interval: 1m
    input_series:
      - series: prkdb_disk_free_bytes{job="prkdb",instance="bad"}
        values: 390-1x60
      - series: prkdb_disk_bytes{job="prkdb",instance="bad"}
        values: 1000+0x60
      - series: prkdb_disk_free_bytes{job="prkdb",instance="good"}
        values: 900-1x60
      - series: prkdb_disk_bytes{job="prkdb",instance="good"}
        values: 1000+0x60
    alert_rule_test:
      - alertname: PrkdbDiskFills
        eval_time: 60m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning}
            exp_annotations:
              summary: The disk of bad will be full within 24 hours
              description: Shorten the retention of the largest collections, or enlarge the disk.
              runbook: prkdb collection list
              guide: docs/guide/runbooks.md#a-disk-is-full

  - interval: 1m
    input_series:
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="bad",le="0.08192"}
        values: 0+90x20
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="bad",le="0.16384"}
        values: 0+100x20
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="bad",le="+Inf"}
        values: 0+100x20
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="good",le="0.08192"}
        values: 0+100x20
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="good",le="0.16384"}
        values: 0+100x20
      - series: prkdb_fsync_seconds_bucket{job="prkdb",instance="good",le="+Inf"}
        values: 0+100x20
    alert_rule_test:
      - alertname: PrkdbSyncSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning}
            exp_annotations:
              summary: More than 1 % of the syncs of bad take over 100 ms
              description: Move other work off the disk, or use a faster one.
              runbook: prkdb doctor
              guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

  - interval: 1m
    input_series:
      - series: prkdb_term{job="bad",instance="a",shard="1"}
        values: 1+1x5
      - series: prkdb_term{job="good",instance="a",shard="1"}
        values: 1 2 3 4 4 4
    alert_rule_test:
      - alertname: PrkdbElections
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: bad, severity: warning}
            exp_annotations:
              summary: A shard of bad had more than 3 elections in 15 minutes
              description: Look for lost packets, slow syncs and restarts, or raise serve --election-timeout.
              runbook: prkdb shard list
              guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

  - interval: 1m
    input_series:
      - series: prkdb_replica_lag{job="bad",instance="a",shard="1",node="3"}
        values: 200000+0x20
      - series: prkdb_replica_lag{job="good",instance="a",shard="1",node="3"}
        values: 200000-100x20
    alert_rule_test:
      - alertname: PrkdbReplicaBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: bad, severity: warning, node: 3, shard: 1}
            exp_annotations:
              summary: Node 3 of bad is not catching up in shard 1
              description: Check the disk and the network of that node.
              runbook: prkdb member list
              guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

  - interval: 1m
    input_series:
      - series: prkdb_group_lag_seconds{job="bad",instance="a",group="billing"}
        values: 700+60x20
      - series: prkdb_group_lag_seconds{job="good",instance="a",group="billing"}
        values: 7000-60x20
    alert_rule_test:
      - alertname: PrkdbGroupBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: bad, severity: warning, group: billing}
            exp_annotations:
              summary: Group billing of bad is over 10 minutes behind, and is not catching up
              description: Start the consumers of the group, or add members.
              runbook: prkdb consumer lag
              guide: docs/guide/runbooks.md#a-group-lags

  - interval: 1m
    input_series:
      - series: process_start_time_seconds{job="prkdb",instance="bad"}
        values: 0 60 120 180
      - series: process_start_time_seconds{job="prkdb",instance="good"}
        values: 0 60 120 120
    alert_rule_test:
      - alertname: PrkdbRestarts
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning}
            exp_annotations:
              summary: bad restarted more than twice in 30 minutes
              description: Read the log of the node to see why it exited, and check for out-of-memory kills.
              runbook: prkdb doctor
              guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

  - interval: 1m
    input_series:
      - series: process_open_fds{job="prkdb",instance="bad"}
        values: 81+0x5
      - series: process_max_fds{job="prkdb",instance="bad"}
        values: 100+0x5
      - series: process_open_fds{job="prkdb",instance="good"}
        values: 79+0x5
      - series: process_max_fds{job="prkdb",instance="good"}
        values: 100+0x5
    alert_rule_test:
      - alertname: PrkdbFilesRunOut
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning}
            exp_annotations:
              summary: bad uses more than 80 % of its file descriptors
              description: Raise LimitNOFILE, or close idle connections.
              runbook: prkdb metrics --match 'fds|connections|segment_count'
              guide: docs/guide/runbooks.md#a-node-is-slow-or-restarts

  - interval: 1h
    input_series:
      - series: prkdb_last_backup_timestamp_seconds{job="prkdb-bad",instance="a"}
        values: 60+0x28
      - series: process_start_time_seconds{job="prkdb-bad",instance="a"}
        values: 90000+0x28
      - series: prkdb_last_backup_timestamp_seconds{job="prkdb-never",instance="a"}
        values: 0+0x28
      - series: process_start_time_seconds{job="prkdb-never",instance="a"}
        values: 60+0x28
      - series: prkdb_last_backup_timestamp_seconds{job="prkdb-good",instance="behind"}
        values: 60+0x28
      - series: prkdb_last_backup_timestamp_seconds{job="prkdb-good",instance="a"}
        values: 86400+0x28
      - series: process_start_time_seconds{job="prkdb-good",instance="a"}
        values: 60+0x28
      - series: prkdb_last_backup_timestamp_seconds{job="prkdb-new",instance="a"}
        values: 0+0x28
      - series: process_start_time_seconds{job="prkdb-new",instance="a"}
        values: 90000+0x28
      - series: process_start_time_seconds{job="prkdb-archived",instance="a"}
        values: 60+0x28
      - series: prkdb_archive_lag_seconds{job="prkdb-archived",instance="a"}
        values: 4+0x28
      - series: prkdb_archive_lag_seconds{job="prkdb-bad",instance="a"}
        values: 0+3600x28
    alert_rule_test:
      - alertname: PrkdbBackupOld
        eval_time: 27h
        exp_alerts:
          - exp_labels: {job: prkdb-bad, severity: warning}
            exp_annotations:
              summary: prkdb-bad has not completed a backup in the last 26 hours
              description: Run journalctl -u prkdb-backup to see why the backup failed, or enable prkdb-backup.timer.
              runbook: prkdb backup rotate
              guide: docs/guide/runbooks.md#there-is-no-recent-backup
          - exp_labels: {job: prkdb-never, severity: warning}
            exp_annotations:
              summary: prkdb-never has not completed a backup in the last 26 hours
              description: Run journalctl -u prkdb-backup to see why the backup failed, or enable prkdb-backup.timer.
              runbook: prkdb backup rotate
              guide: docs/guide/runbooks.md#there-is-no-recent-backup
      - alertname: PrkdbArchiveBehind
        eval_time: 27h
        exp_alerts:
          - exp_labels: {job: prkdb-bad, severity: warning}
            exp_annotations:
              summary: The archive of prkdb-bad is more than 5 minutes behind
              description: Fix the cause that prkdb status reports.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#the-archive-has-a-problem

  - interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="bad",code="clean_overdue",severity="degraded"}
        values: 1+0x20
      - series: prkdb_problem{job="prkdb",instance="good",code="clean_overdue",severity="degraded"}
        values: 0+0x20
    alert_rule_test:
      - alertname: PrkdbCleanOverdue
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, code: clean_overdue, severity: warning}
            exp_annotations:
              summary: bad has been unable to erase deleted data for a day
              description: Fix the cause that prkdb status reports, and run prkdb clean --removable.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#deleted-data-stays-on-a-disk
      - alertname: PrkdbDegraded
        eval_time: 20m

  - interval: 1m
    input_series:
      - series: prkdb_certificate_expiry_timestamp_seconds{job="prkdb",instance="bad",certificate="file"}
        values: 1200000+0x1
      - series: prkdb_certificate_expiry_timestamp_seconds{job="prkdb",instance="good",certificate="file"}
        values: 1300000+0x1
    alert_rule_test:
      - alertname: PrkdbCertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning, certificate: file}
            exp_annotations:
              summary: The file certificate of bad expires within 14 days
              description: Renew the certificate, and reload the node.
              runbook: prkdb status
              guide: docs/guide/runbooks.md#certificates-and-access

  - interval: 1m
    input_series:
      - series: prkdb_token_expiry_timestamp_seconds{job="prkdb",instance="a",user="shop"}
        values: 1200000+0x1
      - series: prkdb_token_expiry_timestamp_seconds{job="prkdb",instance="b",user="shop"}
        values: 1200000+0x1
    alert_rule_test:
      - alertname: PrkdbTokenExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: warning, user: shop}
            exp_annotations:
              summary: A token of shop in prkdb expires soon
              description: Create another token, give it to the clients, and revoke the old one.
              runbook: prkdb token list
              guide: docs/guide/runbooks.md#certificates-and-access

  - interval: 1m
    input_series:
      - series: prkdb_mirror_synced_timestamp_seconds{job="prkdb",instance="a",collection="orders"}
        values: 0+0x20
      - series: prkdb_mirror_synced_timestamp_seconds{job="prkdb",instance="a",collection="prices"}
        values: 0+60x20
    alert_rule_test:
      - alertname: PrkdbMirrorBehind
        eval_time: 14m
      - alertname: PrkdbMirrorBehind
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: warning, collection: orders}
            exp_annotations:
              summary: The mirror orders in prkdb is more than 10 minutes behind its source
              description: Unless this is its first copy, check the mirror's error, its process, and the open transactions at the source.
              runbook: prkdb mirror list
              guide: docs/guide/runbooks.md#a-mirror-is-behind

  - name: every way to write counts
    interval: 1m
    input_series:
      - series: prkdb_rpc_requests_total{job="prkdb-0",instance="a",method="Kafka/Produce",code="disk_full"}
        values: 0+600x20
      - series: prkdb_rpc_requests_total{job="prkdb-1",instance="a",method="Kafka/OffsetCommit",code="disk_full"}
        values: 0+600x20
      - series: prkdb_rpc_requests_total{job="prkdb-2",instance="a",method="Txn/Commit",code="disk_full"}
        values: 0+600x20
      - series: prkdb_rpc_requests_total{job="prkdb-3",instance="a",method="Kv/Exchange.Delete",code="disk_full"}
        values: 0+600x20
      - series: prkdb_rpc_requests_total{job="prkdb-4",instance="a",method="Groups/CommitOffsets",code="disk_full"}
        values: 0+600x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbWritesFail",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: "{}", value: 5}]

  - name: a group with a constant lag is behind
    interval: 1m
    input_series:
      - series: prkdb_group_lag_seconds{job="prkdb",instance="a",group="constant"}
        values: 7200+0x30
      - series: prkdb_group_lag_seconds{job="prkdb",instance="a",group="at-retention"}
        values: 700+60x19 1840-5x10
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbGroupBehind",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: "{}", value: 2}]

  - name: a group that reads records with old timestamps is not behind
    interval: 1m
    input_series:
      - series: prkdb_group_lag_seconds{job="prkdb",instance="a",group="healthy"}
        values: 3600+0x30
      - series: prkdb_group_wait_seconds{job="prkdb",instance="a",group="healthy"}
        values: 2+0x30
      - series: prkdb_group_lag_seconds{job="prkdb",instance="a",group="stopped"}
        values: 0+0x30
      - series: prkdb_group_wait_seconds{job="prkdb",instance="a",group="stopped"}
        values: 700+60x30
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="PrkdbGroupBehind",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{group="stopped"}', value: 1}]

  - name: a missing offset counts only if it lasts, and a skip counts at once
    interval: 1m
    input_series:
      - series: prkdb_group_missing_offsets{job="prkdb",instance="a",group="hangs"}
        values: 1+0x15
      - series: prkdb_group_missing_offsets{job="prkdb",instance="a",group="commits"}
        values: 1 1 0x13
      - series: prkdb_group_skips_total{job="prkdb",instance="a"}
        values: 0x13 1 1
      - series: prkdb_group_skips_total{job="prkdb",instance="b"}
        values: 0x15
    alert_rule_test:
      - alertname: PrkdbGroupMissesOffset
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: warning, group: hangs}
            exp_annotations:
              summary: Group hangs of prkdb has no offset in a partition with new records
              description: Check whether its consumers hang. Before they restart, reset that partition, or they may skip its records.
              runbook: prkdb consumer lag
              guide: docs/guide/runbooks.md#a-group-lags
      - alertname: PrkdbGroupSkippedRecords
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: warning, instance: a}
            exp_annotations:
              summary: A Kafka consumer of prkdb may have skipped records that were removed before it had committed them
              description: The log of a has the group and the offsets. Raise the retention, or add consumers.
              runbook: prkdb consumer lag
              guide: docs/guide/runbooks.md#a-group-lags

  - name: a group stays out of range across an election, until it is reset
    interval: 1m
    input_series:
      - series: prkdb_group_out_of_range{job="prkdb",instance="a",group="billing"}
        values: 0 2x2 stale
      - series: prkdb_group_out_of_range{job="prkdb",instance="b",group="billing"}
        values: _x5 2x4 0x5
      - series: prkdb_group_out_of_range{job="prkdb",instance="a",group="recovers"}
        values: 0 1 1 0x12
    alert_rule_test:
      - alertname: PrkdbGroupOutOfRange
        eval_time: 5m
      - alertname: PrkdbGroupOutOfRange
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: critical, group: billing}
            exp_annotations:
              summary: Group billing of prkdb has lost unread records, or its offset is beyond the end
              description: Reset the group to the oldest remaining record, or delete the group if it is no longer used.
              runbook: prkdb consumer lag
              guide: docs/guide/runbooks.md#a-group-lags
      - alertname: PrkdbGroupOutOfRange
        eval_time: 13m

  - name: a group stays behind while another node takes over
    interval: 1m
    input_series:
      - series: prkdb_group_lag_seconds{job="prkdb",instance="a",group="g"}
        values: 700+60x19 stale
      - series: prkdb_group_lag_seconds{job="prkdb",instance="b",group="g"}
        values: _x21 1960+60x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbGroupBehind",alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: "{}", value: 1}]

  - name: a replica stays behind while another node takes over
    interval: 1m
    input_series:
      - series: prkdb_replica_lag{job="prkdb",instance="a",shard="1",node="3"}
        values: 200000+0x19 stale
      - series: prkdb_replica_lag{job="prkdb",instance="b",shard="1",node="3"}
        values: _x21 200000+0x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbReplicaBehind",alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: "{}", value: 1}]

  - name: a node stays down while another node takes over
    interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="a",code="node_down",severity="degraded"}
        values: 1+0x19 0+0x20
      - series: prkdb_problem{job="prkdb",instance="b",code="node_down",severity="degraded"}
        values: 0+0x19 1+0x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbDegraded",alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: "{}", value: 1}]

  - name: a majority stays lost while another node takes over
    interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="a",code="no_quorum",severity="critical"}
        values: 1+0x22 0+0x20
      - series: prkdb_problem{job="prkdb",instance="b",code="no_quorum",severity="critical"}
        values: 0+0x22 1+0x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="PrkdbCritical",alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: "{}", value: 1}]

  - interval: 1m
    input_series:
      - series: prkdb_repairs_total{job="prkdb",instance="bad",shard="1",cause="damaged_record"}
        values: 0 0 1+0x5
      - series: prkdb_repairs_total{job="prkdb",instance="good",shard="1",cause="damaged_record"}
        values: 0+0x7
    alert_rule_test:
      - alertname: PrkdbReplicaRepaired
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, cause: damaged_record, severity: warning}
            exp_annotations:
              summary: "bad has rebuilt a replica in the last 24 hours: damaged_record"
              description: Nothing is lost. Check the disk of the node, and replace it if this happens again.
              runbook: prkdb doctor
              guide: docs/guide/runbooks.md#a-disk-is-lost-or-damaged

  - interval: 1m
    input_series:
      - series: prkdb_oldest_transaction_seconds{job="prkdb",instance="a"}
        values: 0+60x20
      - series: prkdb_oldest_transaction_seconds{job="younger",instance="b"}
        values: 0+50x20
    alert_rule_test:
      - alertname: PrkdbTransactionOld
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: prkdb, severity: warning}
            exp_annotations:
              summary: "A Kafka transaction of prkdb has been open for more than 15 minutes"
              description: Readers of its partitions wait for it. Check its producer, or abort it with prkdb transaction abort.
              runbook: prkdb transaction list
              guide: docs/guide/runbooks.md#a-group-lags

  # Node b takes the lead of shard 0 over from node a, and the alert goes on.
  - interval: 1m
    input_series:
      - series: prkdb_space_used_bytes{job="prkdb",instance="a",collections="ads.*"}
        values: 800 890 900 950 stale
      - series: prkdb_space_quota_bytes{job="prkdb",instance="a",collections="ads.*"}
        values: 1000x3 stale
      - series: prkdb_space_used_bytes{job="prkdb",instance="b",collections="ads.*"}
        values: _x4 950
      - series: prkdb_space_quota_bytes{job="prkdb",instance="b",collections="ads.*"}
        values: _x4 1000
      - series: prkdb_space_used_bytes{job="prkdb",instance="b",collections="shop.*"}
        values: 1799x4
      - series: prkdb_space_quota_bytes{job="prkdb",instance="b",collections="shop.*"}
        values: 2000x4
    alert_rule_test:
      - alertname: PrkdbSpaceQuotaFills
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: prkdb, collections: ads.*, severity: warning}
            exp_annotations:
              summary: "The collections ads.* of prkdb have used 90 % of their space quota"
              description: At 100 % their writes are refused. Remove records, or raise the quota with prkdb quota set.
              runbook: prkdb quota list
              guide: docs/guide/runbooks.md#a-quota-is-used-up

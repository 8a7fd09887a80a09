# promtool test rules alerts.test.yml
# In each case the alert fires for the instance "bad", and does not fire for "good".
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
              summary: bad does not answer
              runbook: prkdb status

  - interval: 1m
    input_series:
      - series: prkdb_problem{job="prkdb",instance="bad",code="no_quorum",severity="critical"}
        values: 1+0x5
      - series: prkdb_problem{job="prkdb",instance="good",code="no_quorum",severity="critical"}
        values: 0+0x5
    alert_rule_test:
      - alertname: PrkdbCritical
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: critical, code: no_quorum}
            exp_annotations:
              summary: bad reports no_quorum, and requests fail
              runbook: prkdb status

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
              runbook: prkdb status

  - interval: 1m
    input_series:
      - series: prkdb_rpc_requests_total{job="prkdb",instance="bad",method="Kv/Put",code="ok"}
        values: 0+1000x15
      - series: prkdb_rpc_requests_total{job="prkdb",instance="bad",method="Stream/Produce",code="no_leader"}
        values: 0+20x15
      - series: prkdb_rpc_requests_total{job="prkdb",instance="good",method="Kv/Put",code="ok"}
        values: 0+1000x15
      - series: prkdb_rpc_requests_total{job="prkdb",instance="good",method="Stream/Produce",code="no_leader"}
        values: 0+5x15
    alert_rule_test:
      - alertname: PrkdbWritesFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: critical}
            exp_annotations:
              summary: More than 1 % of the writes to bad fail
              runbook: prkdb metrics --match rpc_requests --watch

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
              runbook: prkdb collection list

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
              runbook: prkdb doctor

  - interval: 1m
    input_series:
      - series: prkdb_term{job="prkdb",instance="bad",shard="1"}
        values: 1+1x5
      - series: prkdb_term{job="prkdb",instance="good",shard="1"}
        values: 1 2 3 4 4 4
    alert_rule_test:
      - alertname: PrkdbElections
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning}
            exp_annotations:
              summary: A shard of bad had more than 3 elections in 15 minutes
              runbook: prkdb shard list

  - interval: 1m
    input_series:
      - series: prkdb_replica_lag{job="prkdb",instance="bad",shard="1",node="3"}
        values: 200000+0x20
      - series: prkdb_replica_lag{job="prkdb",instance="good",shard="1",node="3"}
        values: 200000-100x20
    alert_rule_test:
      - alertname: PrkdbReplicaBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning, node: 3, shard: 1}
            exp_annotations:
              summary: Node 3 does not catch up with bad in shard 1
              runbook: prkdb member list

  - interval: 1m
    input_series:
      - series: prkdb_group_lag_seconds{job="prkdb",instance="bad",group="billing"}
        values: 700+60x20
      - series: prkdb_group_lag_seconds{job="prkdb",instance="good",group="billing"}
        values: 7000-60x20
    alert_rule_test:
      - alertname: PrkdbGroupBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: prkdb, instance: bad, severity: warning, group: billing}
            exp_annotations:
              summary: Group billing on bad is over 10 minutes behind, and falls further
              runbook: prkdb consumer lag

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
              runbook: prkdb doctor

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
              runbook: prkdb metrics --match 'fds|connections|segment_count'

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
              runbook: prkdb status

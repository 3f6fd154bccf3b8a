# Run with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
tests:
- interval: 30s
  input_series:
  - series: engenho_raft_quorum{job="engenho", instance="election"}
    values: 1 0 1x20
  - series: engenho_raft_quorum{job="engenho", instance="cut-off"}
    values: 1 0x21
  - series: engenho_raft_term{job="engenho", instance="election"}
    values: 1 2x21
  - series: engenho_alarms{job="engenho", instance="cut-off", kind="DiskFull"}
    values: 0x5 1x16
  promql_expr_test:
  - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="EngenhoNoQuorum", instance="cut-off"}', value: 1}
    - {labels: '{alertname="EngenhoAlarm"}', value: 1}
- interval: 1m
  input_series:
  - {series: 'engenho_volume_backup_interval_seconds{persistentvolumeclaim="late"}', values: 600x120}
  - {series: 'engenho_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="late"}', values: 1x120}
  - {series: 'engenho_volume_backup_interval_seconds{persistentvolumeclaim="manual"}', values: '0+0x120'}
  - {series: 'engenho_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="manual"}', values: 1x120}
  - {series: 'engenho_volume_backup_interval_seconds{persistentvolumeclaim="moved", instance="a"}', values: 600x120}
  - {series: 'engenho_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="moved", instance="a"}', values: 1x120}
  - {series: 'engenho_volume_backup_last_success_timestamp_seconds{persistentvolumeclaim="moved", instance="b"}', values: 0+60x120}
  - {series: 'engenho_volume_replicas_desired{persistentvolumeclaim="moved"}', values: 2x120}
  - {series: 'engenho_volume_replicas_in_sync{persistentvolumeclaim="moved"}', values: 2x60 1x60}
  promql_expr_test:
  - expr: count by (alertname, persistentvolumeclaim) (ALERTS{alertstate="firing"})
    eval_time: 2h
    exp_samples:
    - {labels: '{alertname="EngenhoVolumeBackupOverdue", persistentvolumeclaim="late"}', value: 1}
    - {labels: '{alertname="EngenhoVolumeDegraded", persistentvolumeclaim="moved"}', value: 1}

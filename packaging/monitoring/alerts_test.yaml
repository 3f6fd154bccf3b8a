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

# Prometheus rules for the metrics of `--metrics`. They expect the job to be named engenho, with one job for each cluster.
groups:
- name: engenho
  rules:
  - alert: EngenhoMemberDown
    expr: up{job="engenho"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} does not answer scrapes."
  - alert: EngenhoNoQuorum
    expr: engenho_raft_quorum == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} sees no quorum, so writes fail. `engenho status` names the missing voters."
  - alert: EngenhoFrequentElections
    expr: max by (job) (changes(engenho_raft_term[15m])) > 4
    labels: {severity: warning}
    annotations:
      summary: The leader changes often. Check the disks and the network of the voters.
  - alert: EngenhoAlarm
    expr: max by (job, kind) (engenho_alarms) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "The alarm {{ $labels.kind }} is raised. `engenho status` says what to do."
  - alert: EngenhoReplicaBehind
    expr: engenho_raft_last_log_index - engenho_raft_applied_index > 1000
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} applies its Raft log too slowly."
  - alert: EngenhoRoleChangeStuck
    expr: max by (job) (engenho_transition_in_flight) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: A role change has not finished for 30 minutes.
  - alert: EngenhoSnapshotFailing
    expr: engenho_snapshot_failed == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "The last scheduled snapshot of {{ $labels.instance }} failed."
  - alert: EngenhoCertificateExpiring
    expr: engenho_api_certificate_end_seconds - time() < 3 * 86400
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The API certificate of {{ $labels.instance }} expires within three days and has not been renewed."
  - alert: EngenhoControllerStuck
    expr: engenho_controller_stuck_keys > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: A controller keeps failing on some objects. `engenho status` shows the error.
  - alert: EngenhoServiceRulesFailing
    expr: rate(engenho_proxy_service_sync_failures_total[5m]) + rate(engenho_proxy_policy_sync_failures_total[5m]) > 0
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} cannot update its nftables rules for Services or network policies."
  - alert: EngenhoDnsForwardingFailing
    expr: rate(engenho_dns_forward_failures_total[5m]) / rate(engenho_dns_forwarded_total[5m]) > 0.1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "More than 10% of the DNS queries that {{ $labels.instance }} forwards fail."
  - alert: EngenhoImageCorruption
    expr: increase(engenho_content_verification_failures_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} received image data that does not match its digest."
  - alert: EngenhoVolumeBackupFailing
    expr: engenho_volume_backup_failed == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "The last backup of {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} failed. `engenho status` shows the error."
  - alert: EngenhoVolumeBackupOverdue
    expr: |
      time() - max by (job, namespace, persistentvolumeclaim) (engenho_volume_backup_last_success_timestamp_seconds)
        > 2 * max by (job, namespace, persistentvolumeclaim) (engenho_volume_backup_interval_seconds > 0)
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has no backup from the last two intervals of its schedule."
  - alert: EngenhoVolumeDegraded
    expr: max by (job, volume, namespace, persistentvolumeclaim) (engenho_volume_replicas_desired - engenho_volume_replicas_in_sync) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has too few replicas in sync."
  - alert: EngenhoVolumeUnavailable
    expr: min by (job, volume, namespace, persistentvolumeclaim) (engenho_volume_available) == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has no usable replica."
  - alert: EngenhoVolumeCorruption
    expr: increase(engenho_volume_checksum_errors_total[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} found corrupt data in the volume {{ $labels.volume }}. Check its disk."
  - alert: EngenhoVolumeDiskFull
    expr: engenho_volume_store_full == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has no space left for its volumes."
  - alert: EngenhoVolumeDataPathDown
    expr: engenho_volume_data_path_up == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The process that serves the volumes of {{ $labels.instance }} does not answer."

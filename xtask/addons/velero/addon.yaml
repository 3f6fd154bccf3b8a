flags: [--standard-paths]
chart: velero
packages:
  conda: [rclone=1.73]
images:
  velero/velero:v1.18.1:
    files:
      /velero: programs:velero
      /velero-restore-helper: programs:velero-restore-helper
    env: {HOME: /tmp}
    user: '1002:1000'
  velero/velero-plugin-for-aws:v1.13.2:
    files: {/plugins/velero-plugin-for-aws: 'programs:velero-plugin-for-aws'}
    entrypoint: [cp, /plugins/velero-plugin-for-aws, /target/]
    user: '65532:65532'
  rclone:1.73:
    files: {/rclone: 'conda:bin/rclone'}
    entrypoint: [sh, -c, 'mkdir -p /tmp/s3/backups && exec /rclone serve s3 /tmp/s3 --addr=:9000 --auth-key=velero,test-secret']
known:
- pattern: 'Dir.Remove not empty'
  reason: After each deletion, rclone tries to remove the object's folder.
- pattern: 'BackupStorageLocation is in unavailable state|available/unavailable/unknown: 0/0/1'
  reason: Velero has not checked the new location yet.
  phase: before
- pattern: 'failed to list stub VolumeGroupSnapshotContents'
  reason: No CRDs of group snapshots are installed.

initContainers:
- name: velero-plugin-for-aws
  image: velero/velero-plugin-for-aws:v1.13.2
  volumeMounts: [{name: plugins, mountPath: /target}]
configuration:
  backupStorageLocation:
  - name: default
    default: true
    provider: aws
    bucket: backups
    config: {region: test, s3Url: 'http://s3.velero:9000', s3ForcePathStyle: 'true', checksumAlgorithm: ''}
  extraEnvVars: [{name: AWS_EC2_METADATA_DISABLED, value: 'true'}]
credentials:
  secretContents:
    cloud: |
      [default]
      aws_access_key_id=velero
      aws_secret_access_key=test-secret
snapshotsEnabled: false
deployNodeAgent: true

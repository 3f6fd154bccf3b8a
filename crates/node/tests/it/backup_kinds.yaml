# One minimal manifest of every kind of the backup API.
---
apiVersion: backup.engenho.io/v1alpha1
kind: BackupRepository
metadata:
  name: verbs-backuprepository
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {location: /verbs, secretRef: {namespace: verbs, name: absent}}
---
apiVersion: backup.engenho.io/v1alpha1
kind: BackupSchedule
metadata:
  name: verbs-backupschedule
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {repositoryName: absent}
---
apiVersion: backup.engenho.io/v1alpha1
kind: Backup
metadata:
  name: verbs-backup
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {repositoryName: absent, claimName: absent}
---
apiVersion: backup.engenho.io/v1alpha1
kind: Restore
metadata:
  name: verbs-restore
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {repositoryName: absent, claimName: absent}

# One minimal manifest of every kind of the snapshot API.
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: verbs-snapshotclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
driver: example.org
deletionPolicy: Retain
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: verbs-snapshotcontent
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  driver: example.org
  deletionPolicy: Retain
  source: {snapshotHandle: verbs}
  volumeSnapshotRef: {namespace: verbs, name: verbs-snapshot}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: verbs-snapshot
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  source: {volumeSnapshotContentName: verbs-snapshotcontent}
---
apiVersion: storage.engenho.io/v1alpha1
kind: SnapshotSchedule
metadata:
  name: verbs-snapshotschedule
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {claimName: absent, schedule: "@daily", keep: 1}
---
apiVersion: storage.engenho.io/v1alpha1
kind: VolumeRevert
metadata:
  name: verbs-volumerevert
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {claimName: absent, snapshotName: absent}

- group: snapshot.storage.k8s.io
  kind: VolumeSnapshot
  plural: volumesnapshots
  scope: Namespaced
  description: The fields that the provisioner reads.
  columns: []
  spec: {type: object}
  status: {boundVolumeSnapshotContentName: {type: string}}
- group: snapshot.storage.k8s.io
  kind: VolumeSnapshotContent
  plural: volumesnapshotcontents
  scope: Cluster
  description: The fields that the provisioner reads.
  columns: []
  spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
  status: {snapshotHandle: {type: string}}

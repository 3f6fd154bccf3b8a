# The kinds of snapshot.storage.k8s.io/v1. Field names and rules follow kubernetes-csi/external-snapshotter v8.
- group: snapshot.storage.k8s.io
  version: v1
  kind: VolumeSnapshot
  plural: volumesnapshots
  shortNames: [vs]
  scope: Namespaced
  replaceable: true
  description: A request for a point-in-time copy of a claim, or for the use of an existing VolumeSnapshotContent.
  columns:
    - &ready {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
    - {name: SourcePVC, type: string, jsonPath: .spec.source.persistentVolumeClaimName}
    - {name: SourceSnapshotContent, type: string, jsonPath: .spec.source.volumeSnapshotContentName}
    - {name: RestoreSize, type: string, jsonPath: .status.restoreSize}
    - {name: SnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
    - {name: SnapshotContent, type: string, jsonPath: .status.boundVolumeSnapshotContentName}
    - {name: CreationTime, type: date, jsonPath: .status.creationTime}
  spec:
    type: object
    description: The source and the class.
    required: [source]
    properties:
      source:
        type: object
        description: Either a claim or a content. It is immutable.
        properties:
          persistentVolumeClaimName: {type: string, description: The claim to copy. It is in the same namespace.}
          volumeSnapshotContentName: {type: string, description: A content that refers to this VolumeSnapshot.}
        x-kubernetes-validations:
          - &fixedSource {rule: self == oldSelf, message: source is immutable}
          - rule: has(self.persistentVolumeClaimName) != has(self.volumeSnapshotContentName)
            message: exactly one of volumeSnapshotContentName and persistentVolumeClaimName must be set
      volumeSnapshotClassName: {type: string, minLength: 1, description: The class. Defaults to the driver's default class.}
  status:
    boundVolumeSnapshotContentName: {type: string, description: The content that holds the snapshot.}
    creationTime: {type: string, format: date-time, description: The time of the snapshot.}
    readyToUse: &readyToUse {type: boolean, description: Whether a claim can be restored from the snapshot.}
    restoreSize: {type: string, description: The minimum size of a claim that is restored from the snapshot.}
    volumeGroupSnapshotName: &string {type: string}
    error: &error
      type: object
      description: The last failure. It is cleared when a retry succeeds.
      properties: {message: *string, time: {type: string, format: date-time}}

- group: snapshot.storage.k8s.io
  version: v1
  kind: VolumeSnapshotContent
  plural: volumesnapshotcontents
  shortNames: [vsc, vscs]
  scope: Cluster
  replaceable: true
  description: A snapshot in a storage system. It relates to a VolumeSnapshot as a PersistentVolume does to a claim.
  columns:
    - *ready
    - {name: RestoreSize, type: integer, jsonPath: .status.restoreSize}
    - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
    - {name: Driver, type: string, jsonPath: .spec.driver}
    - {name: VolumeSnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
    - {name: VolumeSnapshot, type: string, jsonPath: .spec.volumeSnapshotRef.name}
    - {name: VolumeSnapshotNamespace, type: string, jsonPath: .spec.volumeSnapshotRef.namespace}
  spec:
    type: object
    description: The source, the driver and the VolumeSnapshot.
    required: [deletionPolicy, driver, source, volumeSnapshotRef]
    properties:
      deletionPolicy: &policy
        type: string
        enum: [Delete, Retain]
        description: Whether the content and its data are deleted with the VolumeSnapshot.
      driver: &driver {type: string, description: The name of the CSI driver.}
      source:
        type: object
        description: Either a volume or a snapshot. It is immutable.
        properties:
          volumeHandle: {type: string, description: The volume to copy.}
          snapshotHandle: {type: string, description: A snapshot that already exists.}
        x-kubernetes-validations:
          - *fixedSource
          - rule: has(self.volumeHandle) != has(self.snapshotHandle)
            message: exactly one of volumeHandle and snapshotHandle must be set
      sourceVolumeMode: {type: string, description: Filesystem or Block.}
      volumeSnapshotClassName: *string
      volumeSnapshotRef:
        type: object
        description: The only VolumeSnapshot that may bind this content.
        required: [name, namespace]
        x-kubernetes-map-type: atomic
        properties:
          {apiVersion: *string, fieldPath: *string, kind: *string, name: *string, namespace: *string, resourceVersion: *string, uid: *string}
    x-kubernetes-validations:
      - rule: '!has(oldSelf.sourceVolumeMode) || (has(self.sourceVolumeMode) && self.sourceVolumeMode == oldSelf.sourceVolumeMode)'
        message: sourceVolumeMode is immutable
  status:
    snapshotHandle: {type: string, description: The driver's name for the snapshot.}
    creationTime: {type: integer, format: int64, description: The time of the snapshot in Unix nanoseconds.}
    readyToUse: *readyToUse
    restoreSize: {type: integer, format: int64, minimum: 0, description: The size of the source in bytes.}
    volumeGroupSnapshotHandle: *string
    error: *error

- group: snapshot.storage.k8s.io
  version: v1
  kind: VolumeSnapshotClass
  plural: volumesnapshotclasses
  shortNames: [vsclass, vsclasses]
  scope: Cluster
  replaceable: true
  description: The driver and the deletion policy of new snapshots.
  columns:
    - {name: Driver, type: string, jsonPath: .driver}
    - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
  inline: true
  spec:
    required: [deletionPolicy, driver]
    properties:
      deletionPolicy: *policy
      driver: *driver
      parameters: {type: object, additionalProperties: *string, description: Settings for the driver.}

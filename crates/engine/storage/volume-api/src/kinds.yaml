- group: storage.engenho.io
  kind: Volume
  plural: volumes
  scope: Cluster
  description: The replicas and snapshots behind a PersistentVolume of the provisioner engenho.io/volume.
  columns:
    - {name: Namespace, type: string, jsonPath: .spec.claim.namespace}
    - {name: Claim, type: string, jsonPath: .spec.claim.name}
    - {name: Size, type: string, jsonPath: .status.size}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: In-Sync, type: string, jsonPath: .status.inSync}
    - {name: Attached, type: string, jsonPath: .spec.attachedNode}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
  spec:
    type: object
    description: The desired state and the record.
    required: [sizeBytes, replicas, firstNode]
    properties:
      sizeBytes: {type: integer, format: int64, description: The desired size. Change it through the claim.}
      replicas: {type: integer, minimum: 1, maximum: 3, description: The desired number of copies.}
      fsType: {type: string, description: The file system. A raw block volume has none.}
      blank: {type: boolean, description: True until the file system is created.}
      persistentVolume: {type: string, description: The name of the PersistentVolume.}
      claim:
        type: object
        description: The claim that was last bound.
        properties: {namespace: {type: string}, name: {type: string}, uid: {type: string}}
      provisioning: {type: boolean, description: True until the provisioner has created the PersistentVolume.}
      firstNode: {type: string, minLength: 1, description: The node of the first replica.}
      allowedTopologies:
        type: array
        description: The nodes that may hold replicas, as in the StorageClass.
        items: {type: object, x-kubernetes-preserve-unknown-fields: true}
      source:
        type: object
        description: The snapshot with the initial content.
        required: [snapshot]
        properties: {volume: {type: string}, snapshot: {type: string}}
      attachedNode: {type: string, description: The node whose pods may use the volume.}
      snapshots:
        type: object
        description: The desired snapshots by ID.
        additionalProperties: {type: object, x-kubernetes-preserve-unknown-fields: true, x-kubernetes-map-type: atomic}
      evict: {type: array, items: {type: string}, description: Nodes whose replicas should move elsewhere.}
      scrubMs: {type: integer, format: int64, description: The Unix time in milliseconds of the last request for a scrub.}
      decision:
        type: object
        description: The copy to continue from, with the current epoch of the record. All other copies are overwritten.
        required: [node, epoch]
        properties: {node: {type: string}, epoch: {type: integer, format: int64}}
      record:
        type: object
        description: The epoch, the primary and the replicas. Only the volume controller can change it.
        x-kubernetes-preserve-unknown-fields: true
        x-kubernetes-map-type: atomic
  status:
    state: {type: string, description: "Creating, Healthy, Degraded, Unavailable, Kept, Deleting or SnapshotsOnly."}
    message: {type: string, description: The cause of a state other than Healthy.}
    inSync: {type: string, description: The reachable in-sync replicas out of the desired ones.}
    size: {type: string, description: The size as a quantity.}
    nodes:
      type: object
      description: The report of each node. A node can change only its own.
      additionalProperties: {type: object, x-kubernetes-preserve-unknown-fields: true, x-kubernetes-map-type: atomic}

- group: storage.engenho.io
  kind: DeletedClaim
  plural: deletedclaims
  scope: Cluster
  description: The data of a deleted claim, which is kept for a time. Deleting this object erases the data.
  columns:
    - {name: Namespace, type: string, jsonPath: .spec.claim.namespace}
    - {name: Claim, type: string, jsonPath: .spec.claim.name}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: Expires, type: string, jsonPath: .spec.expires}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
  spec:
    type: object
    description: The data, and the objects to create for it. Only expires and restore can be changed.
    properties:
      claim:
        type: object
        description: The claim that had the data.
        properties: {namespace: {type: string}, name: {type: string}, uid: {type: string}}
      path: {type: string, description: "The directory of a local-path volume. Without it, the data is the Volume of this name."}
      nodes: {type: array, items: {type: string}, description: The nodes that have the data.}
      deletedMs: {type: integer, format: int64, description: The Unix time in milliseconds of the deletion.}
      expires: {type: string, format: date-time, description: The time at which the data is erased.}
      protected: {type: boolean, description: The data does not give way when its space is needed. It is set for a day on data that a revert or an undeletion has replaced.}
      incarnation: {type: string, description: Identifies the cluster between two restores or recoveries.}
      persistentVolume: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The former PersistentVolume.}
      template: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The former claim.}
      restore:
        type: object
        description: The request to give the data to a claim. It is removed if it is refused.
        required: [namespace, name]
        properties:
          namespace: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
          name: {type: string, maxLength: 253, pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'}
          namespaceUid: {type: string, description: "If set, the request ends once the namespace with this UID is deleted."}
          replaces: {type: string, description: The UID of a bound claim of that name that may be deleted. Its data is kept.}
          deletePods: {type: boolean, description: Whether the pods of that claim may be deleted.}
  status:
    state: {type: string, description: "Kept, Restoring or Erasing."}
    message: {type: string, description: The cause of a wait or of a refusal.}
    nodes:
      type: object
      description: The report of each node. A node can change only its own.
      additionalProperties: {type: object, x-kubernetes-preserve-unknown-fields: true, x-kubernetes-map-type: atomic}

- group: storage.engenho.io
  kind: VolumeRevert
  plural: volumereverts
  scope: Namespaced
  description: A request to revert a claim to one of its snapshots. It is carried out once.
  columns:
    - {name: Claim, type: string, jsonPath: .spec.claimName}
    - {name: Snapshot, type: string, jsonPath: .spec.snapshotName}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
  spec:
    type: object
    description: The claim and the snapshot. It is immutable.
    required: [claimName, snapshotName]
    properties:
      claimName: {type: string, minLength: 1, maxLength: 253, description: The claim. No pod may use it.}
      snapshotName: {type: string, minLength: 1, maxLength: 253, description: A VolumeSnapshot of that claim.}
    x-kubernetes-validations:
      - {rule: self == oldSelf, message: spec is immutable}
  status:
    phase: {type: string, description: "Copying, Switching, Succeeded or Failed."}
    message: {type: string, description: "The progress, the result or the cause of a failure."}

- group: storage.engenho.io
  kind: VolumeSwitch
  plural: volumeswitches
  scope: Cluster
  description: The replacement of the PersistentVolume of this name, which the leader finishes or undoes. Deleting it cancels a copy.
  columns:
    - {name: Namespace, type: string, jsonPath: .spec.claim.namespace}
    - {name: Claim, type: string, jsonPath: .spec.claim.name}
    - {name: Operation, type: string, jsonPath: .spec.operation}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
  spec:
    type: object
    description: The part that the commands of engenho write.
    properties:
      operation: {type: string, enum: [Move, Rebind], description: A move keeps pods from the old volume and gives it up at the end.}
      claim:
        type: object
        description: The claim.
        properties: {namespace: {type: string}, name: {type: string}, uid: {type: string}}
      replaces: {type: string, description: The UID of the PersistentVolume to replace.}
      node: {type: string, description: The node on which a move copies the data.}
      renewals: {type: integer, format: int64, minimum: 0, description: A counter that shows that the command is alive.}
      copy: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The copy to delete if the switch is undone.}
      commit: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The new and the former objects. It is set once the new data is complete.}
  status:
    phase: {type: string, description: "Pending, Copying, Switching, Finishing, RollingBack, Cancelling, Succeeded or Undone."}
    message: {type: string, description: "The cause of a wait, or a note on the result."}
    isRefused: {type: boolean, description: True while the API server refuses the next object.}
    cause: {type: string, description: The reason to undo the switch.}
    incarnation: {type: string, description: Identifies the cluster between two restores or recoveries.}

- group: storage.engenho.io
  kind: SnapshotSchedule
  plural: snapshotschedules
  scope: Namespaced
  description: Recurring VolumeSnapshots of a claim.
  conditions: true
  columns:
    - {name: Claim, type: string, jsonPath: .spec.claimName}
    - {name: Schedule, type: string, jsonPath: .spec.schedule}
    - {name: Keep, type: integer, jsonPath: .spec.keep}
    - {name: Last, type: date, jsonPath: .status.lastSuccessfulTime}
  spec:
    type: object
    description: The claim, the times and the retention.
    required: [claimName, schedule, keep]
    properties:
      claimName: {type: string, minLength: 1, maxLength: 253, description: A claim of the provisioner engenho.io/volume.}
      schedule: {type: string, maxLength: 200, description: "The times as in a CronJob, in UTC unless it begins with TZ=ZONE."}
      keep: {type: integer, minimum: 1, maximum: 63, description: The number of snapshots to keep.}
      suspend: {type: boolean, description: Stops taking and deleting snapshots.}
      volumeSnapshotClassName: {type: string, minLength: 1, description: The class. Defaults to the driver's default class.}
  status:
    lastScheduleTime: {type: string, format: date-time, description: The time at which the last snapshot was requested.}
    lastSuccessfulTime: {type: string, format: date-time, description: The time of the newest snapshot that is ready.}
    nextScheduleTime: {type: string, format: date-time, description: The time of the next snapshot.}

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
    state: {type: string, description: "Creating, Healthy, Degraded, Unavailable, Deleting or SnapshotsOnly."}
    message: {type: string, description: The cause of a state other than Healthy.}
    inSync: {type: string, description: The reachable in-sync replicas out of the desired ones.}
    size: {type: string, description: The size as a quantity.}
    nodes:
      type: object
      description: The report of each node. A node can change only its own.
      additionalProperties: {type: object, x-kubernetes-preserve-unknown-fields: true, x-kubernetes-map-type: atomic}

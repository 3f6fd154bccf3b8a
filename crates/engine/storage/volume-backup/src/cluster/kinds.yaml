- group: backup.engenho.io
  kind: BackupRepository
  plural: backuprepositories
  scope: Cluster
  description: A restic repository for the backups of claims.
  conditions: true
  columns:
    - {name: Location, type: string, jsonPath: .spec.location}
    - {name: Checked, type: date, jsonPath: .status.checkedAt}
    - {name: ID, type: string, jsonPath: .status.id, priority: 1}
  spec:
    type: object
    description: The location, the credentials, and who may use them.
    required: [location, secretRef]
    properties:
      location: {type: string, maxLength: 1024, description: "`s3://BUCKET/FOLDER`, or a directory that every member has mounted. Immutable."}
      id: {type: string, pattern: "^[0-9a-f]{64}$", description: "The ID of an existing repository. With it, no new one is created. Immutable."}
      s3:
        type: object
        description: The S3 server. Defaults to AWS.
        properties:
          endpoint: {type: string, maxLength: 1024, pattern: "^https?://[^\\s]+$", description: The URL of the server.}
          region: {type: string, pattern: "^[A-Za-z0-9_-]{1,63}$", description: Defaults to us-east-1.}
          caBundle: {type: string, maxLength: 65536, description: Further CA certificates in PEM.}
      secretRef:
        type: object
        description: The Secret with the key `passphrase`, and for S3 `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and optionally `AWS_SESSION_TOKEN`.
        required: [namespace, name]
        properties:
          namespace: {type: string, maxLength: 63, pattern: "^[a-z0-9][-a-z0-9]*$"}
          name: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$"}
      namespaceSelector:
        type: object
        description: A label selector of the namespaces that may use the repository. Defaults to all.
        x-kubernetes-map-type: atomic
        properties:
          matchLabels: {type: object, additionalProperties: {type: string}}
          matchExpressions:
            type: array
            items:
              type: object
              required: [key, operator]
              properties: {key: {type: string}, operator: {type: string}, values: {type: array, items: {type: string}}}
      nodeSelector: {type: object, additionalProperties: {type: string}, description: The labels of the nodes whose claims may use the repository. Defaults to all.}
      allowOtherClusters: {type: boolean, description: Lets a namespace restore the backups of its namesake in another cluster.}
      allowRecreatedNamespaces:
        type: array
        maxItems: 1024
        description: The namespaces that may restore the backups of a deleted namespace of the same name, or `*` for all.
        items: {type: string, maxLength: 63, pattern: "^([*]|[a-z0-9][-a-z0-9]*)$"}
      checkInterval: {type: string, default: 24h, description: The time between two checks. At least 1m.}
      checkParts: {type: integer, minimum: 1, maximum: 256, default: 7, description: The number of checks that together read all data.}
  status:
    id: {type: string, description: The ID of the repository. Members use no other at this location.}
    node: {type: string, description: The node of the latest check.}
    attemptedAt: {type: string, format: date-time, description: The end of the latest check.}
    attemptedWith: {type: string, description: The versions of the spec and the Secret at that time.}
    error: {type: string, description: The reason why the latest check did not finish.}
    checkedAt: {type: string, format: date-time, description: The end of the last finished check.}
    findings: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The result of that check.}
    unavailable:
      type: array
      description: The nodes whose latest task failed because of the repository. Each tries it again every 5 minutes.
      items:
        type: object
        properties: {node: {type: string}, error: {type: string}, attemptedAt: {type: string, format: date-time}}
    pruneError: {type: string, description: The reason why the latest prune failed.}
    pruneAt: {type: string, format: date-time, description: The time at which a prune that did not happen is repeated.}
    task: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The work that a member is doing.}
- group: backup.engenho.io
  kind: BackupSchedule
  plural: backupschedules
  scope: Namespaced
  description: Regular backups of the claims of a namespace.
  conditions: true
  columns:
    - {name: Repository, type: string, jsonPath: .spec.repositoryName}
    - {name: Interval, type: string, jsonPath: .spec.interval}
    - {name: Backed-Up, type: string, jsonPath: .status.backedUp}
    - {name: Last, type: date, jsonPath: .status.lastBackupTime}
  spec:
    type: object
    description: The claims, the interval and the retention.
    required: [repositoryName]
    properties:
      repositoryName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The BackupRepository.}
      selector:
        type: object
        description: A label selector of the claims. Defaults to all.
        x-kubernetes-map-type: atomic
        properties:
          matchLabels: {type: object, additionalProperties: {type: string}}
          matchExpressions:
            type: array
            items:
              type: object
              required: [key, operator]
              properties: {key: {type: string}, operator: {type: string}, values: {type: array, items: {type: string}}}
      interval: {type: string, default: 24h, description: The time between two backups of a claim. At least 1m.}
      suspend: {type: boolean, description: "Makes no backups, and raises no alarm."}
      keep:
        type: object
        description: The backups to keep of each claim, as with `restic forget`.
        default: {last: 7}
        properties:
          last: {type: integer, minimum: 1, maximum: 1000, default: 7, description: The most recent backups.}
          daily: {type: integer, minimum: 0, maximum: 1000, description: Days of which the last backup is kept.}
          weekly: {type: integer, minimum: 0, maximum: 1000, description: Weeks of which the last backup is kept.}
          monthly: {type: integer, minimum: 0, maximum: 1000, description: Months of which the last backup is kept.}
  status:
    backedUp: {type: string, description: "The claims with a recent backup, out of the selected ones."}
    lastBackupTime: {type: string, format: date-time, description: The time of the newest backup.}
    changedAt: {type: string, format: date-time, description: The time at which the current spec took effect.}
- group: backup.engenho.io
  kind: Backup
  plural: backups
  scope: Namespaced
  description: One backup of a claim. Deleting the object keeps the data in the repository.
  conditions: true
  columns:
    - {name: Claim, type: string, jsonPath: .spec.claimName}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Size, type: string, jsonPath: .status.size}
    - {name: Verified, type: date, jsonPath: .status.verifiedAt}
    - {name: Repository, type: string, jsonPath: .spec.repositoryName, priority: 1}
    - {name: Node, type: string, jsonPath: .status.node, priority: 1}
  spec:
    type: object
    description: Immutable, except for `forget` and `allowLast`.
    required: [repositoryName, claimName]
    properties:
      repositoryName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The BackupRepository.}
      claimName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The PersistentVolumeClaim.}
      scheduleName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The BackupSchedule whose retention applies.}
      forget: {type: boolean, description: "Deletes the backup from the repository, and then this object."}
      allowLast: {type: boolean, description: Lets `forget` delete the last backup of the claim that can be restored.}
  status:
    phase: {type: string, description: "Pending, Running, Completed, Failed, Damaged or Lost."}
    node: {type: string, description: The node that made the backup.}
    startedAt: {type: string, format: date-time, description: The start of the work.}
    endedAt: {type: string, format: date-time, description: The end of the latest work.}
    snapshotId: {type: string, description: The ID of the restic snapshot.}
    repositoryId: {type: string, description: The ID of its repository.}
    claimUid: {type: string, description: The UID of the claim.}
    sizeBytes: {type: integer, format: int64, description: The total size of the files.}
    size: {type: string, description: The same as text.}
    verifiedAt: {type: string, format: date-time, description: The last time that all its data was read back.}
    task: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The work that a member is doing.}
- group: backup.engenho.io
  kind: Restore
  plural: restores
  scope: Namespaced
  description: The source of a new claim, which names it in `dataSourceRef`. It changes a claim that has a volume only with `replaces`.
  conditions: true
  columns:
    - {name: Claim, type: string, jsonPath: .spec.claimName}
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Backup-Time, type: string, jsonPath: .status.backupTime}
    - {name: Node, type: string, jsonPath: .status.node, priority: 1}
  spec:
    type: object
    description: "The claim, and one of `backupName`, `repositoryName`, `keptVolume` or, for the cluster's destination, `snapshotId`. Immutable, except for `pauseBefore` and `preferredNode`."
    required: [claimName]
    properties:
      claimName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The PersistentVolumeClaim to fill.}
      backupName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: A Backup in this namespace.}
      repositoryName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The BackupRepository to search.}
      sourceClaimName: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: The claim in this namespace whose backups are searched. Defaults to `claimName`.}
      snapshotId: {type: string, pattern: "^[0-9a-f]{8,64}$", description: The start of the ID of one of them. Defaults to the newest.}
      sourceNamespace: {type: string, maxLength: 63, pattern: "^[a-z0-9][-a-z0-9]*$", description: "The namespace whose data is searched, including earlier ones of its name. Only a cluster administrator may set it."}
      keptVolume: {type: string, maxLength: 253, pattern: "^[a-z0-9][-.a-z0-9]*$", description: "The DeletedClaim or the retained PersistentVolume whose data moves to the claim."}
      replaces: {type: string, minLength: 1, maxLength: 64, description: "The UID of the claim whose data is replaced, and kept for a day. The claim and its pods are deleted and created again."}
      pauseBefore: {type: string, enum: [Stop, Start], description: "With `replaces`, the restore waits before the pods stop, or before they start again."}
      preferredNode: {type: string, maxLength: 253, description: "Starts the restore without waiting for a pod, on this node if that is possible."}
  status:
    phase: {type: string, description: "Pending, Running, Binding, Staged, Stopping, Stopped, Starting, Completed, Skipped or Failed. A failed restore is tried again."}
    claimUid: {type: string, description: The UID of the claim that this status describes.}
    node: {type: string, description: The node that gets the data.}
    endedAt: {type: string, format: date-time, description: The end of the latest attempt.}
    snapshotId: {type: string, description: The ID of the restored restic snapshot.}
    backupTime: {type: string, format: date-time, description: The time of that backup.}
    imageBytes: {type: integer, format: int64, description: The size of the new volume's image.}
    formerClaims: {type: array, items: {type: string}, description: The UIDs of the earlier claims of this name whose data was restored.}
    volumeName: {type: string, description: The PersistentVolume with the kept or the replacing data.}
    claim: {type: object, x-kubernetes-preserve-unknown-fields: true, description: "The replaced claim, until it is created again."}
    pods: {type: array, items: {type: object, x-kubernetes-preserve-unknown-fields: true}, description: "The deleted pods that have no controller, until they are created again."}
    directory: {type: string, description: The directory of a new local-path volume.}
    task: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The work that a member is doing.}

# The class `replicated` for upstream's external storage suite: e2e.test -storage.testdriver=FILE
# It has no TopologyKeys: the capacity test would then look for a CSI driver with the name of the class's provisioner.
StorageClass:
  FromExistingClassName: replicated
SnapshotClass:
  FromExistingClassName: engenho
DriverInfo:
  Name: volume.engenho.io
  MaxFileSize: 104857600
  SupportedSizeRange: {Min: 256Mi, Max: 8Ti}
  SupportedFsType: {"": {}, ext4: {}}
  SupportedMountOption: {noatime: {}}
  StressTestOptions: {NumPods: 4, NumRestarts: 3}
  VolumeSnapshotStressTestOptions: {NumPods: 2, NumSnapshots: 3}
  Capabilities:
    persistence: true
    block: true
    fsGroup: true
    exec: true
    multipods: true
    readWriteOncePod: true
    snapshotDataSource: true
    pvcDataSource: true
    controllerExpansion: true
    nodeExpansion: true
    offlineExpansion: true
    onlineExpansion: true
    capacity: true
    singleNodeVolume: false

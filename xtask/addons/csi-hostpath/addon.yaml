# Upstream's manifests install the driver in `default`, and the snapshot controller in `kube-system`.
namespace: default
pods: [default/csi-hostpathplugin-, kube-system/snapshot-controller-]
manifests:
- external-snapshotter/client/config/crd
- external-snapshotter/deploy/kubernetes/snapshot-controller
- external-snapshotter/deploy/kubernetes/csi-snapshotter/rbac-csi-snapshotter.yaml
- external-attacher/deploy/kubernetes/rbac.yaml
- external-health-monitor/deploy/kubernetes/external-health-monitor-controller/rbac.yaml
- external-provisioner/deploy/kubernetes/rbac.yaml
- external-resizer/deploy/kubernetes/rbac.yaml
- csi-driver-host-path/deploy/kubernetes-1.34/hostpath/csi-hostpath-driverinfo.yaml
- csi-driver-host-path/deploy/kubernetes-1.34/hostpath/csi-hostpath-plugin.yaml
- csi-driver-host-path/deploy/kubernetes-1.34/hostpath/csi-hostpath-snapshotclass.yaml
- csi-driver-host-path/examples/csi-storageclass.yaml
e2e: e2e.test
packages:
  debian: [mount, util-linux]
images:
  hostpathplugin:v1.18.0:
    files:
      /hostpathplugin: programs:hostpathplugin
      /usr/local/bin/findmnt: debian:bin/findmnt
      /usr/local/bin/mount: debian:bin/mount
      /usr/local/bin/umount: debian:bin/umount
    entrypoint: [/hostpathplugin]
    replaces: [registry.k8s.io/sig-storage/hostpathplugin]
  csi-attacher:v4.12.0:
    files: {/csi-attacher: 'programs:csi-attacher'}
    entrypoint: [/csi-attacher]
    replaces: [registry.k8s.io/sig-storage/csi-attacher]
  csi-external-health-monitor-controller:v0.18.0:
    files: {/csi-external-health-monitor-controller: 'programs:csi-external-health-monitor-controller'}
    entrypoint: [/csi-external-health-monitor-controller]
    replaces: [registry.k8s.io/sig-storage/csi-external-health-monitor-controller]
  csi-node-driver-registrar:v2.17.0:
    files: {/csi-node-driver-registrar: 'programs:csi-node-driver-registrar'}
    entrypoint: [/csi-node-driver-registrar]
    replaces: [registry.k8s.io/sig-storage/csi-node-driver-registrar]
  csi-provisioner:v6.3.0:
    files: {/csi-provisioner: 'programs:csi-provisioner'}
    entrypoint: [/csi-provisioner]
    replaces: [registry.k8s.io/sig-storage/csi-provisioner]
  csi-resizer:v2.2.1:
    files: {/csi-resizer: 'programs:csi-resizer'}
    entrypoint: [/csi-resizer]
    replaces: [registry.k8s.io/sig-storage/csi-resizer]
  csi-snapshotter:v8.6.0:
    files: {/csi-snapshotter: 'programs:csi-snapshotter'}
    entrypoint: [/csi-snapshotter]
    replaces: [registry.k8s.io/sig-storage/csi-snapshotter]
  livenessprobe:v2.19.0:
    files: {/livenessprobe: 'programs:livenessprobe'}
    entrypoint: [/livenessprobe]
    replaces: [registry.k8s.io/sig-storage/livenessprobe]
  snapshot-controller:v8.6.0:
    files: {/snapshot-controller: 'programs:snapshot-controller'}
    entrypoint: [/snapshot-controller]
    replaces: [registry.k8s.io/sig-storage/snapshot-controller]
  e2e-test-images/busybox:1.37.0-1: {}
known:
- pattern: 'persistentvolume pvc-[0-9a-f-]+ is still attached to node'
  reason: The volume is released when its pod is gone, and the provisioner retries until the attacher has detached it.
- pattern: 'Failed to remove finalizer from PersistentVolume.*test .."?/metadata/finalizers/[0-9]'
  reason: The attacher removes its finalizer by index while other controllers remove theirs, and retries.
- pattern: 'Failed to remove finalizer from PersistentVolume.*persistentvolumes ..pvc-[0-9a-f-]+.. not found'
  reason: The attacher handles a deleted volume again before its cache has seen the deletion.
- pattern: 'failed to delete VolumeSnapshotContent snapcontent-[0-9a-f-]+ from API server.*not found'
  reason: The snapshot controller deletes a content again before its cache has seen the deletion.
- pattern: 'Error initially creating lease lock.*snapshot-controller-leader.. already exists'
  reason: The snapshot controller's two replicas race for their Lease.
  phase: before
- pattern: 'error syncing volume.*persistentvolumes ..pvc-[0-9a-f-]+.. not found'
  reason: The provisioner deletes a volume again before its cache has seen the deletion (external-provisioner issue 1235).

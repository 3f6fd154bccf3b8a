vm: true
flags: [--standard-paths]
chart: csi-driver-nfs
packages:
  debian: [libtirpc-common, mount, nfs-common]
images:
  sig-storage/nfsplugin:v4.13.4:
    files:
      /nfsplugin: programs:nfsplugin
      /usr/local/bin/mount: debian:bin/mount
      /usr/local/bin/umount: debian:bin/umount
      /sbin/mount.nfs: debian:sbin/mount.nfs
      /etc/netconfig: debian:etc/netconfig
    entrypoint: [/nfsplugin]
  sig-storage/csi-provisioner:v6.3.0:
    files: {/csi-provisioner: 'programs:csi-provisioner'}
    entrypoint: [/csi-provisioner]
  sig-storage/csi-resizer:v2.2.1:
    files: {/csi-resizer: 'programs:csi-resizer'}
    entrypoint: [/csi-resizer]
  sig-storage/csi-node-driver-registrar:v2.17.0:
    files: {/csi-node-driver-registrar: 'programs:csi-node-driver-registrar'}
    entrypoint: [/csi-node-driver-registrar]
  sig-storage/livenessprobe:v2.19.0:
    files: {/livenessprobe: 'programs:livenessprobe'}
    entrypoint: [/livenessprobe]
known:
- pattern: 'refused [0-9]+ of the changes for fsGroup 2000: Operation not permitted'
  reason: The export squashes root.
  log: member
- pattern: 'error syncing volume.*persistentvolumes ..pvc-[0-9a-f-]+.. not found'
  reason: The provisioner deletes a volume again before its cache has seen the deletion (external-provisioner issue 1235).

image: {csiResizer: {tag: v2.2.1}}
controller: {enableSnapshotter: false}
storageClass:
  create: true
  name: nfs
  # The driver creates each folder as the user that root is squashed to.
  parameters: {server: 192.168.77.2, share: /srv/export, mountPermissions: '0777'}
# The registrar waits for the driver, whose image is slow to unpack under emulation.
nodeDriverRegistrar: {livenessProbe: {initialDelaySeconds: 180}}

# shellcheck shell=bash
# shellcheck source=xtask/addons/nfs/server.sh
source ./server.sh

setup() { start_server; }
folder() { echo "$exported"; }

claim() {
  kubectl create --validate=false --filename - <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], nfs: {server: $server, path: $exported}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: '', volumeName: $1, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
EOF
}

check() {
  check_volume
  [ "$ROUND" = after ] || return 0
  kubectl delete pod/steady pvc/shared pv/shared --timeout="${wait_s:?}s"
  eventually prints '^$' mounts nfs4
  prints '^before.after$' cat "$exported"/{before,after}/file
}

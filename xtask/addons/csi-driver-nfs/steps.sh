# shellcheck shell=bash
# shellcheck source=xtask/addons/nfs/server.sh
source ../nfs/server.sh

setup() {
  start_server
  deploy
}

folder() { echo "$exported/$(field "pvc/${1:-shared}" .spec.volumeName)"; }

claim() {
  kubectl create --validate=false --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: nfs, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
EOF
  await --for=jsonpath='{.status.phase}=Bound' "pvc/$1"
}

check() {
  local created
  available deployment/csi-nfs-controller daemonset/csi-nfs-node
  check_volume
  claim "$ROUND"
  created=$(folder "$ROUND")
  test -d "$created"
  kubectl delete pvc "$ROUND"
  eventually test ! -e "$created"
}

# shellcheck shell=bash
# The driver runs on the founding member, which leads and is killed.
driver_node() { field nodes '.items[0].metadata.name'; }

# The kubelet's directory is not the standard one.
setup() {
  local node kubelet
  node=$(driver_node)
  kubelet=$(realpath -e "$STATE/../../$node/kubelet")
  render | sed "s#/var/lib/kubelet#$kubelet#; s#DRIVER_NODE#$node#" |
    kubectl --kubeconfig="$KUBECONFIG.deploy" apply --server-side --filename -
}

# claim NAME CLASS [DATA_SOURCE]: creates a claim, and a pod without root that mounts it at /data.
claim() {
  kubectl create --validate=false --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec:
  storageClassName: $2
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 64Mi}}
  dataSource: ${3:-null}
---
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  securityContext: {runAsUser: 1000, fsGroup: 2000}
  containers: [{name: main, image: 'addons.test/client:1', volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
EOF
  await --for=condition=Ready "pod/$1"
}

# store POD TEXT
store() { kubectl exec "$1" -- sh -c "echo $2 | dd of=/data/file conv=fsync"; }

# holds POD TEXT
holds() { prints "^$2$" kubectl exec "$1" -- cat /data/file; }

# snapshot_and_restore NAME CLASS [SNAPSHOT_CLASS]: leaves the snapshot NAME, and the claims NAME and NAME-restored.
snapshot_and_restore() {
  claim "$1" "$2"
  store "$1" "old-$1"
  kubectl create --validate=false --filename - <<EOF
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: $1}
spec: {volumeSnapshotClassName: ${3:-null}, source: {persistentVolumeClaimName: $1}}
EOF
  await --for=jsonpath='{.status.readyToUse}=true' "volumesnapshot/$1"
  store "$1" "new-$1"
  claim "$1-restored" "$2" "{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: $1}"
  holds "$1-restored" "old-$1"
}

# release NAME...: deletes pods and their claims, and waits until the volumes are gone.
release() {
  local volumes
  mapfile -t volumes < <(kubectl get pvc "$@" --no-headers -o custom-columns=:.spec.volumeName)
  kubectl delete pod,pvc "$@" --wait=false
  await --for=delete pv "${volumes[@]}"
}

driver_files() { kubectl exec --namespace=default csi-hostpathplugin-0 --container=hostpath -- ls /csi-data-dir; }

check() {
  available --namespace=default statefulset/csi-hostpathplugin
  available --namespace=kube-system deployment/snapshot-controller
  if [ "$ROUND" = after ]; then
    holds before new-before
    release before
  fi

  snapshot_and_restore "$ROUND" csi-hostpath-sc csi-hostpath-snapclass
  claim "$ROUND-clone" csi-hostpath-sc "{kind: PersistentVolumeClaim, name: $ROUND}"
  holds "$ROUND-clone" "new-$ROUND"
  prints '^2000$' kubectl exec "$ROUND" -- stat -c %g /data/file
  kubectl patch pvc "$ROUND" --patch '{"spec": {"resources": {"requests": {"storage": "128Mi"}}}}'

  # Upstream's controller now also handles the snapshots of built-in volumes.
  snapshot_and_restore "sized-$ROUND" sized

  await --for=jsonpath='{.status.capacity.storage}=128Mi' "pvc/$ROUND"
  kubectl delete volumesnapshot "$ROUND" "sized-$ROUND" --wait=false
  await --for=delete volumesnapshot "$ROUND" "sized-$ROUND"
  release "$ROUND-restored" "$ROUND-clone" "sized-$ROUND" "sized-$ROUND-restored"
  eventually prints '^$' field volumesnapshotcontents ".items[?(@.spec.volumeSnapshotRef.namespace=='$NAME')]"
  # One volume stays mounted through the kill.
  eventually prints '^[0-9a-f-]{36}.state.json$' driver_files
}

teardown() {
  kubectl delete volumesnapshots,pods,pvc --all
  eventually prints '^$' field pv '.items[?(@.spec.csi.driver=="hostpath.csi.k8s.io")].metadata.name'
  undeploy
}

# A part of Kubernetes' external storage suite that needs only busybox.
e2e() {
  local tests=(
    'CSI Ephemeral-volume.*should create read-only inline'
    'Generic Ephemeral-volume \(default fs\) \(late-binding\).*should create read/write inline'
    'Dynamic PV \(default fs\).*(should store data|should provision storage with snapshot data source)'
    'Dynamic PV \(default fs\).*(Verify if offline PVC expansion works|schedule a pod with AllowedTopologies)'
    'Pre-provisioned Snapshot \(retain policy\).*check deletion \(persistent\)'
    'should block a second pod from using an in-use ReadWriteOncePod volume on the same node'
  )
  cp "$PROGRAMS_ROOT/charts/csi-driver-host-path/deploy/kubernetes-1.34/test-driver.yaml" "$STATE/driver.yaml"
  # As in upstream's runs, because the provisioner cannot reject a node without the driver.
  echo "ClientNodeName: $(driver_node)" >>"$STATE/driver.yaml"
  "$PROGRAMS_ROOT/e2e.test" --provider=skeleton --kubeconfig="$KUBECONFIG" --disable-log-dump \
    --storage.testdriver="$STATE/driver.yaml" \
    --ginkgo.no-color --ginkgo.fail-on-empty "${tests[@]/#/--ginkgo.focus=External Storage.*}"
}

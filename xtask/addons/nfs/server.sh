# shellcheck shell=bash
# The virtual machine's own NFS server, and the checks of a volume on it. The add-on defines `claim NAME`.
server=192.168.77.2 exported=/srv/export

# start_server: connects the server to the hosts' bridge, with an export that squashes root, as is the default.
start_server() {
  # The interface of an earlier cluster may still be there.
  nsenter --net=/proc/1/ns/net ip link delete nfs || true
  ip link add nfs type veth peer name nfs netns 1
  ip link set nfs master bridge up
  nsenter --net=/proc/1/ns/net sh -c "ip address add $server/24 dev nfs && ip link set nfs up"
  install -d --mode=777 "$exported"
  echo "$exported 192.168.77.0/24(rw,root_squash,no_subtree_check)" >/etc/exports
  install -D /dev/stdin /etc/nfs.conf.d/quick.conf <<<$'[nfsd]\ngrace-time=10\nlease-time=10'
  systemctl restart nfs-server
}

# user POD CLAIM: starts a pod without root that has the volume at /data, and its new folder POD at /sub.
user() {
  kubectl create --validate=false --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}
  containers:
  - name: main
    image: addons.test/client:1
    volumeMounts: [{name: data, mountPath: /data}, {name: data, mountPath: /sub, subPath: $1}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2}}]
EOF
}

# mounts POD_UID: prints the host's mounts for a pod.
mounts() { awk "/$1/" "/proc/$(pgrep --oldest --full 'engenho up')/mountinfo"; }

# check_volume: uses the claim `shared`, whose files are in the server's folder that `folder` prints.
check_volume() {
  local uid
  if [ "$ROUND" = before ]; then
    claim shared
    user steady shared
  fi
  user "$ROUND" shared
  await --for=condition=Ready pod/steady "pod/$ROUND"
  kubectl exec "$ROUND" -- sh -c "grep ' /sub nfs4 ' /proc/mounts && echo $ROUND >/sub/file"
  eventually prints "^$ROUND$" kubectl exec steady -- cat "/data/$ROUND/file"
  # The kubelet created the folder as root.
  prints '^65534.1000$' stat --format=%u "$(folder)/$ROUND" "$(folder)/$ROUND/file"

  systemctl restart nfs-server
  kubectl exec steady -- sh -c "echo restarted >/sub/$ROUND"
  prints '^restarted$' cat "$(folder)/steady/$ROUND"

  # While the server is silent, the node reports its pods' usage, starts other pods, and stops those of the volume.
  uid=$(field "pod/$ROUND" .metadata.uid)
  prints nfs4 mounts "$uid"
  ip link set nfs nomaster
  kubectl delete pod "$ROUND" --wait=false
  backend "other-$ROUND"
  eventually prints "other-$ROUND" pods_in_summary
  eventually prints '^$' kubectl get pod "$ROUND" --ignore-not-found -o 'jsonpath={.status.containerStatuses[0].state.running}'
  prints '^True$' field nodes ".items[0].status.conditions[?(@.type=='Ready')].status"
  kubectl delete pod "other-$ROUND" --timeout="${wait_s:?}s"
  ip link set nfs master bridge

  await --for=delete "pod/$ROUND"
  eventually prints '^$' mounts "$uid"
  prints "^$ROUND$" kubectl exec steady -- cat "/data/$ROUND/file"
}

pods_in_summary() { kubectl get --raw /api/v1/nodes/n1/proxy/stats/summary; }

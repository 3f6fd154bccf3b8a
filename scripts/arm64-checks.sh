#!/usr/bin/env bash
# Checks a mixed cluster: an arm64 member in the machine of arm64-vm.sh joins a member on this host, runs a pod under
# RuntimeDefault seccomp, and takes over as the voter. Both are in a network namespace with no route out.
# Needs jq, iproute2 and what arm64-vm.sh needs. After a failure, the members' logs are kept.
# Use an optimised arm64 binary and an idle host: a debug build on half a core misses the 3 s timeout of the mesh.
set -Eeuo pipefail
[ "$#" -eq 3 ] || { echo "usage: $0 ARM64_ENGENHO HOST_ENGENHO KUBECTL" >&2; exit 2; }
for file in "$@"; do
  [ -x "$file" ] || { echo "$file is not an executable file" >&2; exit 2; }
done
scripts=$(dirname "$(realpath "$0")") guest=$(realpath "$1") host=$(realpath "$2") client=$(realpath "$3")
if [ "$$" -ne 1 ]; then
  "$scripts/arm64-vm.sh" --prepare
  # Every process ends with the PID namespace.
  exec unshare --net --pid --mount-proc --kill-child "$0" "$@"
fi
work=$(mktemp -d)
cd "$work"
export TMPDIR=$work
trap 'tail -n 20 host.log board.log >&2; echo "failed; the logs are in $work" >&2' ERR
trap 'exit 130' INT TERM

server=192.0.2.1
# An emulated member is slow to answer.
flags=(--no-discovery --election-timeout-ms 5000 --node-monitor-grace-period 5m)
engenho() { "$host" --data-dir "$work/data" "$@"; }
kubectl() { "$client" --kubeconfig data/admin.kubeconfig --cache-dir cache --server "https://$server:6443" "$@"; }
in_pod() { kubectl exec box -- sh -ec "$1"; }
board_leads() { engenho status -o json | jq -e '.transitions == [] and [.members[] | select(.role == "voter") | [.name, .id]] == [["board", .leader]]'; }

wait_until() {
  local deadline=$((SECONDS + 600))
  until "$@" >attempt.log 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || { cat attempt.log; echo "timed out: $*"; return 1; }
    sleep 3
  done
}

start_host() {
  "$host" up --data-dir "$work/data" --name host --advertise 192.0.2.1 --node-ip 192.0.2.1 --runtime none "${flags[@]}" >>host.log 2>&1 &
  host_pid=$!
}

ip link set lo up
ip tuntap add tap0 mode tap
ip address add 192.0.2.1/24 dev tap0
ip link set tap0 up

"$scripts/busybox-image.sh" "${ENGENHO_TOOLS:-$HOME/.cache/engenho-tools}/arm64-vm/busybox" arm64

echo "== Join"
start_host
wait_until kubectl get serviceaccount default
kubectl create secret generic before --from-literal=from=host
engenho ticket -o json | jq -er .ticket >ticket.txt
cat >board.sh <<BOARD
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up
ip route add default via 192.0.2.1
cp ${guest@Q} /usr/bin/engenho
engenho up --ticket-file ticket.txt --name board ${flags[*]} &
until [ -S /run/engenho/cri.sock ]; do sleep 2; done
engenho image import box.tar
wait
BOARD
TAP=tap0 SHARE=$(dirname "$guest") "$scripts/arm64-vm.sh" sh -e board.sh >board.log 2>&1 &
kubectl wait --for=create node/board --timeout=900s
kubectl wait --for=condition=Ready node/board --timeout=600s
wait_until grep localhost/box board.log

echo "== A pod under RuntimeDefault seccomp"
kubectl create -f - <<POD
apiVersion: v1
kind: Pod
metadata: {name: box, labels: {app: box}}
spec:
  nodeSelector: {kubernetes.io/arch: arm64}
  securityContext: {seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: main
      image: localhost/box:1
      command: [sh, -ec, "uname -m; exec httpd -f"]
      resources: {limits: {memory: 64Mi}}
POD
kubectl expose pod box --port 80
kubectl wait --for=condition=Ready pod/box --timeout=600s
kubectl get nodes -o wide
in_pod 'grep -m1 "KernelPageSize: *16 kB" /proc/1/smaps; grep "Seccomp:.2" /proc/1/status; grep -x 67108864 /sys/fs/cgroup/memory.max'
# A user namespace needs no capability, so only the filter refuses it.
in_pod 'unshare -U true 2>&1 | grep "not permitted"'
kubectl logs box | grep -x aarch64
wait_until in_pod 'wget -qO- http://box | grep hello'

echo "== Take over as the voter"
engenho demote host
wait_until board_leads
engenho status
kill -KILL "$host_pid"
server=192.0.2.2
wait_until kubectl get --raw /readyz
kubectl get secret before -o 'jsonpath={.data.from}' | base64 -d | grep -x host
kubectl create secret generic after --from-literal=from=board
in_pod 'uname -m'

echo "== The host's member catches up"
server=192.0.2.1
start_host
wait_until kubectl get secret after
engenho chain verify
kill -KILL "$host_pid"
wait "$host_pid" || true
rm -rf --one-file-system "$work"
echo passed

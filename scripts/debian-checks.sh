#!/usr/bin/env bash
# What the tests of pods cannot do in network namespaces: NFS mounts, and a containerd whose control groups systemd keeps,
# on engenho's own network. It takes the whole machine, so it is for a throw-away one:
#
#   SHARE="$BIN $TOOLS" scripts/debian-vm.sh scripts/debian-checks.sh "$BIN/engenho" "$TOOLS/kubectl"
set -Eeuo pipefail
[ "$#" -eq 2 ] || { echo "usage: $0 ENGENHO KUBECTL" >&2; exit 2; }
if ip -br link | grep -qv '^lo '; then
  echo "this machine has a network, so it is not that of scripts/debian-vm.sh" >&2
  exit 2
fi
install "$1" /usr/local/bin/engenho
install "$2" /usr/local/bin/kubectl
export KUBECONFIG=/var/lib/engenho/admin.kubeconfig
scripts=$(dirname "$(realpath "$0")")
cd "$(mktemp -d)"
trap 'kubectl describe pods | tail -n 40; journalctl -n 30 -o cat -u engenho' ERR

ip link add eth0 type dummy
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up
ip route add default via 192.0.2.1

# The image serves as the first process of containerd's pods, too.
"$scripts/busybox-image.sh" /bin/busybox amd64

has_no() { if grep "$@"; then return 1; fi; }

up() {
  systemd-run -q --unit engenho -p KillMode=process -p Type=notify -p TimeoutStartSec=300 engenho up "$@"
  engenho image import box.tar
  kubectl wait --for=create --for=condition=Ready node/debian --timeout=300s
}

down() {
  systemctl stop engenho
  engenho reset --data --yes
  { nft list tables && ls /sys/fs/cgroup; } | has_no -e engenho -e kubepods
}

# pod NAME COMMAND CONTAINER SPEC: the last two are further fields.
pod() {
  kubectl apply -f - <<POD
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec: {terminationGracePeriodSeconds: 1, containers: [{name: main, image: "localhost/box:1", command: [sh, -ec, "$2"], $3}], $4}
POD
  kubectl wait --for=condition=Ready "pod/$1" --timeout=90s
}

nfs() {
  pod "$1" "echo $1 >/v/file; sleep 999" 'volumeMounts: [{name: v, mountPath: /v}]' \
    'volumes: [{name: v, nfs: {server: 192.0.2.2, path: /srv/export}}]'
  kubectl exec "$1" -- cat /proc/mounts | grep ' /v nfs'
  kubectl delete pod "$1" --timeout=60s
  grep "$1" /srv/export/file
  has_no kubelet /proc/mounts
}

echo "== NFS, with the system's helper and without"
mkdir -p /srv/export
echo '/srv/export 192.0.2.2(rw,no_root_squash,no_subtree_check)' >/etc/exports
printf '[nfsd]\ngrace-time=10\nlease-time=10\n' >/etc/nfs.conf
systemctl restart nfs-server
up
nfs helped
mv /usr/sbin/mount.nfs .
nfs alone
down

echo "== containerd with SystemdCgroup"
cat >/etc/containerd/config.toml <<TOML
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/box:1"
  registry.config_path = "/etc/containerd/certs.d"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options.SystemdCgroup = true
TOML
systemctl restart dbus containerd
runtime=(--runtime cri:/run/containerd/containerd.sock)
engenho doctor "${runtime[@]}" | grep 'control groups by systemd'
up "${runtime[@]}"
pod web 'httpd -f -h /' 'resources: {limits: {cpu: 500m, memory: 64Mi}}' ''
kubectl expose pod web --port 80
kubectl exec web -- sh -c 'for try in 1 2 3 4 5; do wget -qO- http://web/ && break; sleep 2; done' | grep hello
# systemd writes again what it believes.
systemctl daemon-reload
slice=(/sys/fs/cgroup/kubepods.slice/kubepods-pod*.slice)
test "$(cat "${slice[0]}"/{memory.max,cpu.max} | xargs)" = "67108864 50000 100000"
kubectl delete pod web --timeout=60s
for _ in {1..30}; do [ -e "${slice[0]}" ] && sleep 1; done
test ! -e "${slice[0]}"
down
echo "all passed"

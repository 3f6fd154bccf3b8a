#!/usr/bin/env bash
# Installs the Debian package, runs the examples, reboots, and uninstalls; then does the same in short with the tarball.
# It takes the whole machine, so it is for a throw-away one. PACKAGES is the output of `cargo xtask dist`:
#
#   SHARE="$PACKAGES $TOOLS" scripts/debian-vm.sh scripts/install-checks.sh "$PACKAGES" "$TOOLS/kubectl" hello.tar
set -Eeuo pipefail
[ "$#" -eq 3 ] || { echo "usage: $0 PACKAGES KUBECTL IMAGE" >&2; exit 2; }
[ -f /mnt/run ] || { echo "this is not the machine of scripts/debian-vm.sh" >&2; exit 2; }
packages=$1 image=$(realpath "$3") examples=$PWD/examples
export KUBECONFIG=/var/lib/engenho/admin.kubeconfig
trap 'kubectl describe pods | tail -n 40; journalctl -n 40 -o cat -u engenho' ERR
cd /root

has_no() { if grep "$@"; then return 1; fi; }
eventually() { for _ in {1..100}; do if "$@"; then return; fi; sleep 3; done; return 1; }
visit() { kubectl exec counter-0 -- /hello 127.0.0.1:8080 | grep "visit $1"; }
traces() {
  find /etc /usr /run /var/lib /var/log /sys/fs/cgroup -maxdepth 4 ! -name 'engenho.list' \
    \( -name '*engenho*' -o -name 'kubepods*' -o -name kubelet -o -name pods -o -path '/run/netns/*' \)
  { ip -br link && nft list tables && cat /proc/mounts && ps -eo comm; } | grep -e engenho0 -e engenho- -e 'inet engenho' -e shim- -e hello |
    grep -v '^overlay ' || true
}

# The network comes after the service has started, as with a slow DHCP server.
ip link add eth0 type dummy
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up
ip route add default via 192.0.2.1

if ! [ -e rebooted ]; then
  install "$2" /usr/local/bin/kubectl
  (cd "$packages" && sha256sum --check SHA256SUMS)
  dpkg --install "$packages"/engenho_*.deb
  engenho install --zone attic
  systemd-analyze verify engenho.service
  pid=$(systemctl show --property MainPID --value engenho)
  engenho install
  systemctl reload engenho
  [ "$(systemctl show --property MainPID --value engenho)" = "$pid" ]
  engenho image import "$image"
  kubectl apply -f "$examples"
  kubectl wait --for=condition=Complete job/client --timeout=600s
  eventually visit 1
  touch rebooted
  exit 75
fi

eventually visit 2
echo "ok: the pod and its volume are back after a reboot"
dpkg --purge engenho
traces | has_no -v '^/var/lib/engenho'
echo "ok: removing the package leaves only the data"

tar -xzf "$packages"/engenho-*.tar.gz --strip-components=1
bin/engenho install
hash -r
grep attic /etc/engenho/config.toml
eventually visit 3
echo "ok: the tarball's binary takes the data over"
kubectl delete statefulset/counter pvc/data-counter-0
eventually engenho volume erase default/data-counter-0 --yes
eventually rmdir /var/lib/engenho/volumes
engenho uninstall --data --yes
rm -r /var/lib/engenho/{images,snapshot.passphrase}
rmdir /var/lib/engenho
traces | has_no .
echo "ok: uninstall leaves only the imported image and the snapshots' passphrase"

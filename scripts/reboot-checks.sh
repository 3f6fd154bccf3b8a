#!/usr/bin/env bash
# Checks that the installed service reboots its host and powers it off, and that its pod runs again after each.
# It takes the whole machine, so it is for a throw-away one:
#
# A dev binary needs ICOUNT=1 there, because it misses its deadlines under emulation.
#
#   SHARE="$BINARIES $TOOLS" scripts/debian-vm.sh scripts/reboot-checks.sh "$BINARIES/engenho" "$TOOLS/kubectl"
set -Eeuo pipefail
[ "$#" -eq 2 ] || { echo "usage: $0 BINARY KUBECTL" >&2; exit 2; }
[ -f /mnt/run ] || { echo "this is not the machine of scripts/debian-vm.sh" >&2; exit 2; }
scripts=$(realpath "$(dirname "$0")")
export KUBECONFIG=/var/lib/engenho/admin.kubeconfig
trap 'echo "failed in line $LINENO"; engenho status; journalctl -n 40 -o cat -u engenho' ERR
cd /root

eventually() { for _ in {1..100}; do if "$@"; then return; fi; sleep 3; done; return 1; }
serves() { [ "$(kubectl exec web -- cat /index.html 2>/dev/null)" = hello ] && [ "$(kubectl get pod web -o 'jsonpath={.metadata.uid}')" = "$(cat uid)" ]; }
# Asks scripts/debian-vm.sh to start the machine again once the member has stopped it in this way.
expect_end() { echo "$1" >/mnt/expected; }

ip link add eth0 type dummy
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up
ip route add default via 192.0.2.1
echo >>boots

case $(wc -l <boots) in
  1)
    install "$2" /usr/local/bin/kubectl
    "$1" install
    hash -r
    "$scripts/busybox-image.sh" /bin/busybox amd64
    engenho image import box.tar
    eventually kubectl run web --image localhost/box:1
    kubectl get pod web -o 'jsonpath={.metadata.uid}' >uid
    eventually serves
    expect_end 'Restarting system'
    # shellcheck disable=SC2016
    engenho reboot --all --exec 'echo "$MEMBER" >>/root/patched' --yes || true
    ;;
  2)
    eventually serves
    eventually engenho reboot --watch
    [ "$(cat patched)" = debian ]
    [ -z "$(kubectl get node debian -o 'jsonpath={.spec.unschedulable}')" ]
    echo "ok: the command ran once, the host rebooted, and the machine is in service again"
    expect_end 'Power down'
    engenho shutdown --all --yes || true
    ;;
  3)
    eventually serves
    eventually engenho status --check
    echo "ok: the host powered off, and needs no command afterwards"
    exit 0
    ;;
esac
sleep 300
rm /mnt/expected
echo "the member did not stop its host"
false

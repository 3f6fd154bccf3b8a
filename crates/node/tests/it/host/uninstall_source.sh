#!/bin/sh
# Runs `import uninstall-source` with a stand-in for k3s's script. Needs mount and network namespaces of its own.
set -eux
engenho=$1 top=$2
data=$top/data
mounted=$data/kubelet/pods/uid/volumes/kubernetes.io~local-volume/pvc-1
records=$data/kubelet/plugins/engenho.io~local-path
adopted=$top/k3s/storage/pvc-1_shop_db
mount -t tmpfs none /run
mount -t tmpfs none /usr/local/bin
mkdir -p "$mounted" "$records" "$adopted"
echo rows >"$adopted/rows"
echo '{}' >"$data/pods.json"

record() { printf '{"path": "%s", "isDeleted": false}' "$1" >"$records/pvc-1.json"; }
script() {
    printf '#!/bin/sh\n%s\n' "$1" >/usr/local/bin/k3s-uninstall.sh
    chmod +x /usr/local/bin/k3s-uninstall.sh
}
uninstall() { "$engenho" import uninstall-source --yes --data-dir "$data"; }
fails_with() {
    if said=$(uninstall 2>&1); then exit 1; fi
    echo "$said" | grep -F "$1"
}

fails_with "found no uninstaller"
script "rm -rf '$top/k3s' '$data/kubelet'"
record "$adopted"
fails_with "would delete the data in $adopted"

mv "$adopted" "$top/pvc-1"
record "$top/pvc-1"
mount --bind "$top/pvc-1" "$mounted"
cp /usr/local/bin/k3s-uninstall.sh /usr/local/bin/rke2-uninstall.sh
fails_with "several uninstallers"
rm /usr/local/bin/rke2-uninstall.sh
uninstall
test ! -e "$top/k3s"
grep rows "$top/pvc-1/rows"
test -e "$data/local-volumes/pvc-1.json"

script "exit 3"
fails_with "exit status: 3"
mkdir -p "$mounted"
mount --bind "$top/pvc-1" "$mounted"
fails_with "is still mounted"

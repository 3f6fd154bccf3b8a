#!/usr/bin/env bash
# Writes box.tar and its parts to the current folder: a static BusyBox as the image localhost/box:1, in the format of `docker save`.
set -euo pipefail
[ "$#" -eq 2 ] || { echo "usage: $0 BUSYBOX ARCHITECTURE" >&2; exit 2; }
mkdir -p root/bin
cp "$1" root/bin/busybox
for name in sh sleep httpd wget cat grep uname unshare; do ln -s busybox "root/bin/$name"; done
echo hello >root/index.html
tar -cf layer.tar -C root .
echo '{"architecture": "'"$2"'", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "1000000"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:'"$(sha256sum <layer.tar | cut -d' ' -f1)"'"]}}' >config.json
echo '[{"Config": "config.json", "RepoTags": ["localhost/box:1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cf box.tar layer.tar config.json manifest.json

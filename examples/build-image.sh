#!/usr/bin/env bash
# Builds the image localhost/NAME:1 from examples/NAME, in the format of `docker save`. Needs only rustc and tar.
set -euo pipefail
name=${2:-hello}
[[ $# == [12] && $name =~ ^(hello|shop)$ ]] || { echo "usage: $0 FILE.tar [hello|shop]" >&2; exit 2; }
source=$(realpath "$(dirname "$0")/$name/src/main.rs") out=$(realpath "$1")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

rustc --edition 2024 -O -C strip=symbols -C target-feature=+crt-static -o "$scratch/$name" "$source"
cd "$scratch"
tar -cf layer.tar --owner=0 --group=0 --mode=755 "$name"
case $(uname -m) in x86_64) arch=amd64 ;; aarch64) arch=arm64 ;; *) arch=$(uname -m) ;; esac
cat >config.json <<END
{"architecture": "$arch", "os": "linux", "config": {"Entrypoint": ["/$name"], "User": "65534"},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <layer.tar | cut -d' ' -f1)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["localhost/'"$name"':1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cf "$out" layer.tar config.json manifest.json

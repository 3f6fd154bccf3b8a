#!/usr/bin/env bash
# Builds the release of HEAD twice, and compares every file. The builds differ in their source and target directories,
# Cargo's home, umask, time zone, locale, variables and time.
#
# Usage: check-reproducible.sh XTASK DIRECTORY. The builds stay in DIRECTORY, and a later run there continues them.
set -euo pipefail
[ "$#" -eq 2 ] || { echo "usage: $0 XTASK DIRECTORY" >&2; exit 2; }
mkdir -p "$2"
xtask=$(realpath "$1") work=$(realpath "$2") crates=${CARGO_HOME:-$HOME/.cargo}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
repository=$PWD commit=$(git rev-parse HEAD)
[ -z "$(git status --porcelain --untracked-files=no)" ] || echo "note: uncommitted changes are not part of the builds" >&2

# build NAME UMASK SOURCE HOME TARGET VARIABLE=VALUE...
build() (
  umask "$2"
  out=$work/$1 source=$work/$3
  export CARGO_HOME=$work/$4 CARGO_TARGET_DIR=$work/$5 CARGO_MANIFEST_DIR=$source/xtask
  git init --quiet "$source"
  git -C "$source" fetch --quiet --depth 1 "$repository" "$commit"
  git -C "$source" checkout --quiet --force "$commit"
  # Cargo unpacks the crates again, which gives their files other times.
  mkdir -p "$CARGO_HOME"
  for part in config.toml registry/index registry/cache; do
    if [ -e "$crates/$part" ]; then (cd "$crates" && cp -Rn --parents "$part" "$CARGO_HOME") || true; fi
  done
  rm -rf "$out"
  cd "$source"
  env "${@:6}" "$xtask" dist --out "$out"
)

build first 022 a cargo-a target-a TZ=UTC LC_ALL=C
build second 077 "b/other source" "b/other source/.home" "b/other source/target" TZ=Asia/Kathmandu LC_ALL=C.UTF-8 \
  RUSTFLAGS=-Cdebuginfo=1 CFLAGS=-fstack-protector-all TAR_OPTIONS=--format=posix GZIP=-1

diff -r "$work/first" "$work/second" || { echo "the builds in $work differ; diffoscope shows where" >&2; exit 1; }
echo "identical: $(cd "$work/first" && echo *)"

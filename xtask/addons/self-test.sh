#!/usr/bin/env bash
# Shows that the add-on test fails on each kind of fault. The arguments are its command, such as `cargo xtask addons`.
# shellcheck disable=SC2016 # The checks expand their variables when they run.
set -euo pipefail
scratch=$(mktemp -d)

# addon NAME CHECK [DESCRIPTION]
addon() {
  mkdir -p "$scratch/addons/$1"
  printf 'setup() { :; }\ncheck() { %s; }\n' "$2" >"$scratch/addons/$1/steps.sh"
  echo "{${3:-}}" >"$scratch/addons/$1/addon.yaml"
}

# must_fail COMMAND...
must_fail() {
  if "$@" >>"$scratch/output" 2>&1; then
    echo "the command succeeded: $*"
    exit 1
  fi
}

log_error='kubectl exec client -- sh -c "echo level=error msg=$ROUND >/proc/1/fd/2"'
addon wrong 'prints other http http://localhost:8080; true'
addon fragile '[ "$ROUND" = before ]'
addon noisy "$log_error" 'known: [{pattern: msg=, phase: before, reason: It is planted.}]'
addon crashing 'kubectl exec client -- kill 1 || true
  eventually prints "[1-9]" field pod/client ".status.containerStatuses[0].restartCount"'
addon member-error 'echo "now ERROR planted" >>"$STATE/../../n2.log"'
addon no-program true 'images: {"absent:1": {files: {/absent: "programs:absent"}}}'
addon no-chart true 'chart: absent'

must_fail "$@" --from "$scratch/addons" --out "$scratch/out"
must_fail "$@" --from "$scratch/addons" no-chart
cat "$scratch/output"
grep -qx 'client restarted: client' "$scratch/out/cluster-1/crashing.before.log"
while read -r line; do
  grep -qF -- "$line" "$scratch/output" || { echo "the output lacks: $line"; exit 1; }
done <<'LINES'
wrong: FAILED: the step `before` failed
fragile: FAILED: the step `after` failed
noisy: FAILED: After the kill, noisy/client/client logged: level=error msg=after
crashing: FAILED: the step `before` failed
the cluster: FAILED: After the kill, n2 logged: now ERROR planted
no-program: skipped: --programs has no absent
no-chart: skipped: --programs has no charts/absent
no-chart: FAILED: --programs has no charts/absent
LINES
must_fail grep msg=before <<<"$(cat "$scratch/output")"
rm -r "$scratch"
echo 'the add-on test found every planted fault'

# shellcheck shell=bash
# Stage runner and setup shared by .ci/run and .ci/extended. Source it with the requested stage names as arguments, after
# setting `stages` to all known names.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
# shellcheck source=.ci/skips.sh
source .ci/skips.sh

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$HOME/.cache/engenho-target}
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1
jobs=${ENGENHO_JOBS:-2}
built=$CARGO_TARGET_DIR/debug
export ENGENHO_TEST_BINARY=${ENGENHO_TEST_BINARY:-$built/engenho}
exec </dev/null

requested=("$@")
for name in "${requested[@]}"; do
  if [[ " ${stages[*]:?} " != *" $name "* ]]; then
    echo "unknown stage '$name'; the stages are: ${stages[*]}" >&2
    exit 2
  fi
done

# One line for each stage, `passed NAME`, `failed NAME` or `skipped NAME`. A file, because stages also run in subshells.
scratch=$(mktemp -d)
results=$scratch/results
: >"$results"
# One line for each stage that ran: its name, its seconds, and its processor seconds.
times=$scratch/times
: >"$times"
# One line for each skip of a stage or test, with its reason.
skips=$scratch/skips
: >"$skips"
trap 'rm -rf "$scratch"' EXIT

# wanted NAME...: whether any of these stages is to run.
wanted() {
  [ "${#requested[@]}" -eq 0 ] && return 0
  local name
  for name in "$@"; do [[ " ${requested[*]} " == *" $name "* ]] && return 0; done
  return 1
}

# processor_ticks PID: prints the processor time of a shell and of the processes that it has waited for.
processor_ticks() { awk '{ print $14 + $15 + $16 + $17 }' "/proc/$1/stat"; }

# run_stage NAME COMMAND...: runs the command and records its result. A failure does not stop later stages.
run_stage() {
  local name=$1 started=$SECONDS shell=$BASHPID result=passed ticks seconds processor
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  ticks=$(processor_ticks "$shell")
  "$@" || result=failed
  seconds=$((SECONDS - started))
  processor=$((($(processor_ticks "$shell") - ticks) / $(getconf CLK_TCK)))
  echo "$result $name" >>"$results"
  echo "$name $seconds $processor" >>"$times"
  printf '=== %s: %s in %d s, processor %d s, at %d s\n' "$name" "${result/failed/FAILED}" "$seconds" "$processor" "$SECONDS"
}

# stage NAME COMMAND...: run_stage, if the stage is wanted.
stage() {
  if wanted "$1"; then run_stage "$@"; fi
}

# skip NAME REASON
skip() {
  wanted "$1" || return 0
  echo "skipped $1" >>"$results"
  echo "stage $1: skipped: $2" >>"$skips"
  printf '\n=== %s: skipped: %s\n' "$1" "$2"
}

# stage_with PROGRAMS NAME COMMAND...: stage, or a skip if one of the programs is missing. Commas separate them.
stage_with() {
  local program
  for program in ${1//,/ }; do
    command -v "$program" >/dev/null || { skip "$2" "$program is not installed"; return; }
  done
  stage "${@:2}"
}

# shellcheck disable=SC2034
no_apiserver="no kube-apiserver 1.34: install micromamba, or set ENGENHO_KUBE_APISERVER"

# unpack_release ARCHIVE PROGRAM
unpack_release() {
  python3 -c 'import lzma, shutil, sys; shutil.copyfileobj(lzma.open(sys.argv[1]), sys.stdout.buffer)' "$1" >"$2" && chmod +x "$2"
}

install_tools() {
  local tools older
  command -v cargo >/dev/null || {
    echo "cargo not found: install Rust (https://rustup.rs); Cargo.toml names the oldest version that works"
    return 1
  }
  tools=$(scripts/install-test-tools.sh | tail -n 1) && [ -x "$tools/kubectl" ] || return 1
  # kubectl 1.34, and 1.32 or else the machine's own.
  export ENGENHO_KUBECTL=$tools/kubectl
  if older=$(PATH=$tools/../older/bin:$PATH command -v kubectl); then ENGENHO_KUBECTL+=:$older; fi
  echo "kubectl: $ENGENHO_KUBECTL"
  if [ -x "$tools/../kubernetes/bin/kube-apiserver" ]; then
    export ENGENHO_KUBE_APISERVER=$tools/../kubernetes/bin/kube-apiserver
  fi
  if [ -x "$tools/../s3/bin/rclone" ]; then export ENGENHO_RCLONE=$tools/../s3/bin/rclone; fi
  npm ci --prefix crates/node/console --ignore-scripts --no-audit --no-fund --loglevel error || return 1
  # The pinned versions of the checkers come first.
  export PATH=$tools/../checks/path:$PATH:$tools/../supply/bin:$tools/../login/bin:$tools/../witness/usr/bin:$tools/../pip/bin:$PWD/crates/node/console/node_modules/.bin
  # The previous release, for the test of a rolling upgrade, and the oldest, for that of an upgrade with a full stop.
  local previous oldest
  previous=../shared/releases/engenho-e06a252e-$(uname -m).xz
  oldest=../shared/releases/engenho-167ec56-$(uname -m).xz
  if [ -z "${ENGENHO_PREVIOUS_BINARY:-}" ] && [ -f "$previous" ]; then
    export ENGENHO_PREVIOUS_BINARY=$scratch/engenho-previous
    unpack_release "$previous" "$ENGENHO_PREVIOUS_BINARY"
  fi
  if [ -z "${ENGENHO_OLDER_BINARY:-}" ] && [ -f "$oldest" ]; then
    export ENGENHO_OLDER_BINARY=$scratch/engenho-older
    unpack_release "$oldest" "$ENGENHO_OLDER_BINARY"
  fi
}

# Cargo detects changes by modification time, so it would recompile all of a fresh clone. Files whose content is what the
# last run saw get their old times back, unless something was compiled since.
source_times=$CARGO_TARGET_DIR/source-times
list_sources() { git ls-files -z | xargs -0 stat -c %.9Y | paste - <(git ls-files -z | xargs -0 sha256sum); }
save_source_times() { mkdir -p "$CARGO_TARGET_DIR" && list_sources >"$source_times.new" && mv "$source_times.new" "$source_times"; }
restore_source_times() {
  local newer time file
  [ -f "$source_times" ] || return 0
  newer=$(find "$CARGO_TARGET_DIR"/*/.fingerprint -name invoked.timestamp -newer "$source_times" -print -quit)
  [ -z "$newer" ] || return 0
  awk -F'\t' 'NR == FNR { time[$2] = $1; next } $2 in time { print time[$2] "\t" substr($2, 67) }' "$source_times" <(list_sources) |
    while IFS=$'\t' read -r time file; do touch -d "@$time" "$file"; done
}

prepare() {
  run_stage tools install_tools
  restore_source_times || echo "failed to restore modification times; the workspace is recompiled"
}

# Clippy compiles the workspace's crates, so that one pass builds and lints them.
linting_cargo() { RUSTC_WRAPPER=$PWD/.ci/lint-once RUSTC_WORKSPACE_WRAPPER=clippy-driver cargo "$1" -j "$jobs" "${@:2}"; }

# The programs that stages run come out of the build of the tests. Building one package would select other features and
# compile much of the tree again.
build() { linting_cargo build --workspace --lib --bins --tests --examples "$@"; }

# Fails on any warning of the build. Cargo repeats the warnings of crates that are up to date.
deny_warnings() {
  build --quiet --message-format json >"$scratch/messages.json" || return 1
  grep -q '"reason":"compiler-message"' "$scratch/messages.json" || return 0
  build
  return 1
}

# cargo_test ARGUMENT... -- ARGUMENT...: runs tests of that build, and reports their skips.
cargo_test() {
  linting_cargo test --workspace "$@" --show-output 2>&1 | report_skips "$skips" | tee "$(mktemp -p "$scratch" tests.XXXXXX)"
}
xtask_program=$built/xtask
xtask() { CARGO_MANIFEST_DIR=$PWD/xtask "$xtask_program" "$@"; }

# Prints the times, the skips, the failed tests and the totals, and fails if a stage did.
finish() {
  save_source_times || rm -f "$source_times"
  echo
  awk -v wall="$SECONDS" 'BEGIN { row = "%-16s %8s %12s\n"; printf row, "stage", "seconds", "processor" }
    { printf row, $1, $2, $3; sum += $3 } END { printf row, "total", wall, sum + 0; print "" }' "$times"
  sort -u "$skips"
  find "$scratch" -maxdepth 1 -name 'tests.*' -exec cat {} + | summarize_failures
  grep '^failed ' "$results" || true
  awk '{ count[$1]++ } END { printf "%d passed, %d failed, %d skipped\n", count["passed"], count["failed"], count["skipped"] }' "$results"
  ! grep -q '^failed ' "$results"
}

# shellcheck shell=bash
# Collection of the skips that tests and stages report, and their comparison with .ci/allowed-skips.

# A test binary prints `successes:` twice: before the output of the passing tests, and before their names. That output
# can contain a child process's `test result:`.

# report_skips FILE: filters the output of `cargo test -- --show-output`. Of the output of passing tests, it shows only
# the lines that report a skip, and appends those to FILE.
report_skips() {
  local line passing='' name='unnamed test'
  while IFS= read -r line; do
    case $line in
      successes:) if [ "$passing" = output ]; then passing=names; else passing=output; fi ;;
      failures: | "test result: "*) [ "$passing" = output ] || passing='' name='unnamed test' ;;
      "---- "*" stdout ----") name=${line:5:-12} ;;
      # The second form comes from a thread or process whose output the test does not capture.
      "skipped: "* | "test "*" ... skipped: "*)
        printf '%s\n' "$name: skipped: ${line#*skipped: }" | tee -a "$1"
        continue
        ;;
    esac
    [ -n "$passing" ] || printf '%s\n' "$line"
  done
}

# summarize_failures: reduces the output of report_skips to the start of each panic or error, followed by the names of the failed
# tests and binaries. A log that is cut to its end then still has them.
summarize_failures() {
  awk '/^thread .* panicked at |^Error: / { left = 15 }
    /^(failures:|[Ss]tack backtrace:|---- .* stdout ----)$/ { left = 0 }
    left-- > 0 { print substr($0, 1, 300) }
    /^test .* FAILED$|^error: test failed/ { names = names $0 "\n" }
    END { printf "%s", names }'
}

# check_skips FILE LIST: prints the skips in FILE that match no pattern in LIST, and fails if there is one.
check_skips() {
  local patterns pattern line code=0
  mapfile -t patterns < <(grep -v -e '^#' -e '^$' "$2")
  while IFS= read -r line; do
    for pattern in "${patterns[@]}"; do
      # shellcheck disable=SC2053
      [[ $line == $pattern ]] && continue 2
    done
    echo "not in $2: $line"
    code=1
  done < <(sort -u "$1")
  return "$code"
}

# defer_skips FILE LIST: filters the output of a test binary. Removes each skip of a passing test that matches no pattern
# in LIST, and appends the test's name to FILE.
defer_skips() {
  local line passing='' name=''
  while IFS= read -r line; do
    case $line in
      successes:) if [ -n "$passing" ]; then passing=''; else passing=output; fi ;;
      "---- "*" stdout ----") name=${line:5:-12} ;;
      "skipped: "*)
        if [ -n "$passing" ] && ! check_skips <(echo "$name: $line") "$2" >/dev/null; then
          echo "$name" >>"$1"
          continue
        fi
        ;;
    esac
    printf '%s\n' "$line"
  done
}

# require_tests LOG PROGRAM NAME...: runs exactly these tests of a test binary. Fails if one fails, skips or does not exist.
require_tests() {
  local log=$1 program=$2
  shift 2
  "$program" --exact --include-ignored --nocapture "$@" 2>&1 | tee "$log" || return 1
  grep -q "^test result: ok\. $# passed" "$log" || { echo "not all of these tests ran: $*"; return 1; }
  ! grep 'skipped: ' "$log"
}

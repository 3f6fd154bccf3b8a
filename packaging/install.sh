#!/bin/sh
{ # The shell runs nothing until it has read the closing brace, so a download that was cut off does no harm.

# Downloads a release of engenho, verifies its signature and hash, and installs it. `--help` lists the options.
set -eu
umask 022

usage() {
  cat <<'END'
Usage: install.sh --url URL --key KEY [OPTION...] [--] [ARGUMENT...]

Downloads and verifies a release, then runs `engenho install ARGUMENT...`.

  --url URL                   Address or local directory of the release, which has MANIFEST and MANIFEST.sig
  --key KEY                   The publisher's public key: a PEM file, or the line between its BEGIN and END
  --version VERSION           Refuse any other version
  --prefix DIR                Only copy the binary, man pages and completions to DIR. Needs no root
  --download-timeout SECONDS  Give up on a server that is silent for this long [default: 30]
END
}

# Standard output is left to `engenho install`, which may print JSON.
say() { printf '%s\n' "$*" >&2; }

# fail MESSAGE HINT [EXIT CODE]
fail() {
  say "error: $1"
  say "hint: $2"
  exit "${3:-1}"
}

has() { command -v "$1" >/dev/null 2>&1; }

# set_option NAME VALUE
set_option() {
  [ -n "$2" ] || fail "$1 needs a value" "see --help" 2
  case $1 in
    --url) url=${2%/} ;;
    --key) key=$2 ;;
    --version) wanted=${2#v} ;;
    --prefix) prefix=$2 ;;
    --download-timeout) patience=$2 ;;
  esac
}

# check_options ARGUMENT...: the arguments are those for `engenho install`.
check_options() {
  [ -n "$url" ] || fail "no address was given, and there is no default" "pass --url before any argument for \`engenho install\`" 2
  [ -n "$key" ] || fail "no public key was given" "pass --key before any argument for \`engenho install\`" 2
  case $patience in
    0* | *[!0-9]* | ?????*) fail "--download-timeout must be 1 to 9999 seconds" "pass a number, such as 30" 2 ;;
  esac
  for argument in "$@"; do
    case ${argument%%=*} in
      --url | --key | --version | --prefix | --download-timeout)
        fail "${argument%%=*} follows an argument for \`engenho install\`" "pass the script's own options first" 2
        ;;
    esac
  done
  if [ -n "$prefix" ]; then
    [ "$#" -eq 0 ] || fail "--prefix sets up no service, so it takes no arguments for \`engenho install\`" "remove either" 2
    case $prefix in /*) ;; *) prefix=$PWD/$prefix ;; esac
    check_prefix
  elif [ "$(id -u)" -ne 0 ]; then
    case " $* " in
      *" --root "* | *" --root="* | *" --help "*) ;;
      *) fail "installing the service requires root" "run the script with sudo, or pass --prefix DIR" 2 ;;
    esac
  fi
}

check_prefix() {
  existing=$prefix
  while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
  if [ ! -d "$existing" ] || [ ! -w "$existing" ]; then
    fail "$existing is not a directory that you can write to" "pass another --prefix"
  fi
  # Only `engenho install` checks that a new binary can open the member's data, and that the cluster trusts it.
  binary=$(cd "$prefix/bin" 2>/dev/null && pwd -P)/engenho || return 0
  if grep -qsF -e "=$binary " -e "=\"$binary\"" /etc/systemd/system/engenho.service ||
    grep -qsF "$binary" /etc/init.d/engenho; then
    fail "the engenho service runs $binary" "run the script without --prefix, or use \`engenho upgrade\`"
  fi
}

check_host() {
  for tool in awk base64 find grep gzip head mktemp sed sha256sum tar timeout tr wc; do
    has "$tool" || fail "$tool is not installed" "install it, and run the script again"
  done
  case $(uname -sm) in
    "Linux x86_64") machine=x86_64 architecture=amd64 ;;
    "Linux aarch64" | "Linux arm64") machine=aarch64 architecture=arm64 ;;
    *) fail "there is no release for $(uname -sm)" "use Linux on x86-64 or arm64, or run engenho in a container" ;;
  esac
  case $url in
    http://* | https://*) has curl || has wget || fail "neither curl nor wget is installed" "install one of them" ;;
    file://*) url=${url#file://} ;;
    *) [ -d "$url" ] || fail "--url is neither an HTTP address nor a directory" "pass an address that starts with https://" 2 ;;
  esac
  # The address may hold a password.
  shown=$(printf '%s' "$url" | sed 's|://[^/]*@|://|')
  for openssl in openssl openssl3; do
    if "$openssl" pkeyutl -help 2>&1 | grep -q -e -rawin; then return; fi
  done
  fail "OpenSSL 3, which verifies the signature, is not installed" "install the package openssl, or openssl3 on RHEL 8"
}

# Writes each key to a file of its own. Editors add byte order marks, carriage returns and indentation.
read_keys() {
  if [ -r "$key" ] && [ ! -d "$key" ]; then
    head -c 65536 <"$key" >"$work/keys"
  else
    case $key in
      *BQYDK2Vw* | *"PRIVATE KEY"*) printf '%s\n' "$key" >"$work/keys" ;;
      *) fail "failed to read the key file $key" "pass the publisher's public key with --key" ;;
    esac
  fi
  if grep -q -e 'PRIVATE KEY' -e MC4CAQAwBQYDK2Vw "$work/keys"; then
    fail "--key is a private key" "pass its public key, from \`openssl pkey -in KEY -pubout\`"
  fi
  count=0
  # In base64, every Ed25519 public key starts like this.
  for line in $(tr -c 'A-Za-z0-9+/=' '\n' <"$work/keys" | grep -xE 'MCowBQYDK2VwAyEA[A-Za-z0-9+/]{43}='); do
    count=$((count + 1))
    printf '%s\n' "$line" | base64 -d >"$work/key-$count.der"
  done
  [ "$count" -gt 0 ] || fail "--key has no Ed25519 public key in PEM" "pass the publisher's public key"
}

# fetch NAME SECONDS: writes a file of the release to standard output.
fetch() {
  case $url in
    http://* | https://*)
      if has curl; then
        curl --fail --silent --show-error --location --globoff --proto '=http,https' --max-time "$2" \
          --connect-timeout "$patience" --speed-limit 1 --speed-time "$patience" "$url/$1"
      else
        timeout "$2" wget -t 1 -T "$patience" -O - "$url/$1"
      fi
      ;;
    *) timeout "$2" cat -- "$url/$1" ;;
  esac
}

# download NAME BYTES SECONDS [HINT]: BYTES and SECONDS are limits.
download() {
  { fetch "$1" "$3" </dev/null 2>"$work/log" && : >"$work/$1.complete"; } | head -c "$(($2 + 1))" >"$work/$1" ||
    fail "failed to write to $work" "free some space there, or set TMPDIR"
  if head -c 512 "$work/$1" | grep -qiE '<(!doctype|html|head|body)'; then
    fail "$shown/$1 is a web page, not a file of a release" "check --url, and whether a proxy or a login page answers instead"
  fi
  [ "$(wc -c <"$work/$1")" -le "$2" ] || fail "$shown/$1 is larger than $2 bytes" "check --url"
  if [ ! -e "$work/$1.complete" ]; then
    cause=$(awk 'NF { last = $0 } /ERROR|failed|error/ { named = $0 } END { print named ? named : last }' "$work/log" | tr -cd ' -~')
    fail "failed to download $shown/$1: ${cause:-timed out}" "${4:-check --url and the network, or raise --download-timeout}"
  fi
}

sha256() { sha256sum <"$1" | awk '{ print $1 }'; }

# Sets `signer` to the fingerprint of the key that signed the manifest.
verify_manifest() {
  for file in "$work"/key-*.der; do
    if "$openssl" pkeyutl -verify -rawin -pubin -keyform DER -inkey "$file" -in "$work/MANIFEST" \
      -sigfile "$work/MANIFEST.sig" >/dev/null 2>&1; then
      signer=sha256:$(sha256 "$file")
      return
    fi
  done
  fail "the signature of $shown/MANIFEST does not match the key" \
    "check --key; if it is the publisher's, the release was changed and must not be used"
}

# field AWK-PROGRAM: prints a field of the manifest.
field() { awk -v architecture="$architecture" -v name="${tarball:-}" "$1" "$work/MANIFEST"; }

# Sets `version`, and `tree` to the unpacked tarball. The manifest stays beside it, where `engenho install` looks.
# shellcheck disable=SC2016
fetch_release() {
  download MANIFEST 8192 "$((patience * 2))"
  download MANIFEST.sig 64 "$((patience * 2))" "an unsigned release cannot be installed with this script; ask its publisher to sign it"
  verify_manifest
  [ "$(field 'NR == 1')" = "engenho-release 1" ] || fail "MANIFEST has an unknown format" "use the install.sh of that release"
  version=$(field '$1 == "version" { print $2 }')
  case $version in '' | *[!0-9A-Za-z.+-]*) fail "MANIFEST has no valid version" "ask the release's publisher" ;; esac
  if [ -n "$wanted" ] && [ "$wanted" != "$version" ]; then
    fail "$shown has version $version, not $wanted" "check --url and --version"
  fi
  tree=$work/engenho-$version-$machine-linux
  tarball=${tree##*/}.tar.gz
  hash=$(field '$1 == "file" && $2 == architecture && $4 == name { print $3 }')
  [ -n "$hash" ] || fail "release $version has no tarball for $architecture" "use a release that was built for $architecture"
  say "downloading $shown/$tarball"
  download "$tarball" 1073741824 3600
  changed="the file was changed or damaged, and must not be used; try again, or tell the release's publisher"
  [ "$(sha256 "$work/$tarball")" = "$hash" ] || fail "the SHA-256 of $tarball differs from the signed manifest" "$changed"
  tar -xzof "$work/$tarball" -C "$work" || fail "failed to unpack $tarball" "free some space in $work, or set TMPDIR"
  hash=$(field '$1 == "binary" && $2 == architecture { print $3 }')
  if [ ! -f "$tree/bin/engenho" ] || [ "$(sha256 "$tree/bin/engenho")" != "$hash" ]; then
    fail "the SHA-256 of the binary differs from the signed manifest" "$changed"
  fi
  say "verified engenho $version, signed by $signer"
}

# check_runs BINARY HINT
check_runs() {
  "$1" --version </dev/null >"$work/log" 2>&1 || fail "the binary does not run on this host: $(head -n 1 "$work/log")" "$2"
}

# Renames each file into place, so that a running binary can be replaced, and a full disk leaves no half of one.
copy_to_prefix() {
  hint="check the permissions and the free space there"
  stage=$(mktemp -d "$existing/.engenho.XXXXXX") || fail "failed to write to $existing" "$hint"
  mkdir -p "$tree/share/doc/engenho"
  cp "$work/MANIFEST" "$work/MANIFEST.sig" "$tree/share/doc/engenho/"
  cp -R "$tree/bin" "$tree/share" "$stage/" || fail "failed to write to $existing" "$hint"
  check_runs "$stage/bin/engenho" "it needs glibc, and a --prefix that is not mounted with noexec"
  (cd "$stage" && find share bin -type f) >"$work/files"
  while IFS= read -r file; do
    directory=$prefix/${file%/*}
    while [ ! -e "$directory" ]; do directory=${directory%/*}; done
    if [ ! -d "$directory" ] || [ ! -w "$directory" ] || [ -d "$prefix/$file" ]; then
      fail "failed to write $prefix/$file" "$hint"
    fi
  done <"$work/files"
  while IFS= read -r file; do
    { mkdir -p "$prefix/${file%/*}" && mv -f "$stage/$file" "$prefix/$file"; } || fail "failed to write $prefix/$file" "$hint"
  done <"$work/files"
  say "installed $prefix/bin/engenho"
  case :$PATH: in *":$prefix/bin:"*) ;; *) say "add $prefix/bin to PATH to run it by name" ;; esac
}

main() {
  url='' key='' wanted='' prefix='' patience=30 work='' stage=''
  while [ "$#" -gt 0 ]; do
    case $1 in
      --url | --key | --version | --prefix | --download-timeout) set_option "$1" "${2:-}" && shift ;;
      --url=* | --key=* | --version=* | --prefix=* | --download-timeout=*) set_option "${1%%=*}" "${1#*=}" ;;
      -h | --help) usage && return ;;
      --) shift && break ;;
      *) break ;;
    esac
    shift
  done
  check_options "$@"
  check_host
  trap 'rm -rf ${work:+"$work"} ${stage:+"$stage"}' EXIT
  trap 'exit 129' HUP
  trap 'exit 130' INT
  trap 'exit 141' PIPE
  trap 'exit 143' TERM
  # Hardened hosts often mount /tmp with noexec.
  work=$(mktemp -d "${TMPDIR:-/var/tmp}/engenho-install.XXXXXX") || fail "failed to create a temporary directory" "set TMPDIR"
  read_keys
  fetch_release
  if [ -n "$prefix" ]; then
    copy_to_prefix
  else
    check_runs "$tree/bin/engenho" "it needs glibc, and a TMPDIR that is not mounted with noexec"
    "$tree/bin/engenho" install "$@"
    say "note: this key checked only the download; a cluster verifies upgrades after \`engenho upgrade keys add KEY\`"
  fi
}

main "$@"
}

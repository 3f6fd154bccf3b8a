#!/usr/bin/env bash
# Checks repeated runs of `engenho install` under systemd: what counts as a change, the wait for a peer, and the refusal
# of an older release. PREVIOUS is the binary of 0.3.0. It takes the whole machine, so it is for a throw-away one:
#
#   SHARE="$BINARIES" scripts/debian-vm.sh scripts/install-rerun-checks.sh "$BINARIES/engenho" "$BINARIES/previous"
set -Eeuo pipefail
[ "$#" -eq 2 ] || { echo "usage: $0 BINARY PREVIOUS" >&2; exit 2; }
[ -f /mnt/run ] || [ -e /run/.containerenv ] || { echo "this is no throw-away machine" >&2; exit 2; }
new=$(realpath "$1") previous=$(realpath "$2") packaging=$(realpath "$(dirname "$0")/../packaging/debian")
cd "$(mktemp -d -p /var/tmp)"
trap 'echo "failed in line $LINENO"; tail -n 40 out err; journalctl -n 20 -o cat -u engenho' ERR

flags=(--runtime none --no-discovery --api 127.0.0.1:6443 --mesh 127.0.0.1:7443)
peer=(--data-dir "$PWD/peer" --name peer --runtime none --no-discovery --api 127.0.0.1:16443 --mesh 127.0.0.1:17443 --metrics off)
pid() { systemctl show --property MainPID --value engenho; }
exits() { local code=0; "${@:2}" >out 2>err || code=$?; [ "$code" -eq "$1" ]; }
# expect CODE CHANGED STATE FLAG...
expect() {
  exits "$1" "$new" install -o json "${flags[@]}" "${@:4}"
  grep -q "\"changed\": $2" out
  grep -q "\"state\": \"$3\"" out
}
restarts() { local before; before=$(pid); expect 0 true ready "$@"; [ "$(pid)" != "$before" ]; }
stays() { local before; before=$(pid); "$@"; [ "$(pid)" = "$before" ]; }
start_peer() {
  systemd-run --quiet --collect --unit peer --service-type notify "$new" up "${peer[@]}" "$@"
}
# package VERSION BINARY SCRIPT...
package() {
  install -D "$2" "$1/usr/bin/engenho"
  install -D -t "$1/DEBIAN" "${@:3}"
  printf 'Package: engenho\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: test\n' "$1" >"$1/DEBIAN/control"
  dpkg-deb -Znone --build "$1" "$1.deb" >/dev/null
  rm -r "$1"
}

expect 0 true dryRun --dry-run
[ ! -e /etc/engenho ]
expect 0 true ready
stays expect 0 false ready
stays expect 0 true dryRun --dry-run --zone a
stays exits 4 "$new" install --cluster-domain other
echo "ok: a dry run and an identical run change nothing"

restarts --zone a
systemctl stop engenho
restarts
echo '# edited' >>/etc/systemd/system/engenho.service
restarts
sed -i 's/^zone = .*/zone = "b"/' /etc/engenho/config.toml
restarts
HTTPS_PROXY=http://127.0.0.1:9 stays expect 0 true installed --no-start
restarts
systemctl disable --quiet engenho
stays expect 0 true ready
stays expect 0 false ready
echo "ok: a flag, a stop, the unit, an edit and a deferred restart are changes"

stays exits 1 "$previous" install
cmp "$new" /usr/local/bin/engenho
package 2 "$new" "$packaging"/{postinst,prerm,postrm}
package 1 "$previous" "$packaging/postinst"
dpkg --install 2.deb >out
new=/usr/bin/engenho restarts
stays exits 1 dpkg --install 1.deb
cmp "$new" /usr/bin/engenho
dpkg --install 2.deb >out
[ ! -e /usr/bin/engenho.outgoing ]
"$new" uninstall --data --yes >out
dpkg --purge engenho >out
echo "ok: the previous release's install and package are refused at a newer format level"

start_peer
"$new" ticket --data-dir peer >out
mv out ticket
systemctl stop peer
expect 3 true waiting - --wait 40s <ticket
expect 3 false waiting - --wait 1s <ticket
start_peer
exits 0 "$new" install - --wait 3m -o json "${flags[@]}" <ticket
grep -q '"state": "ready"' out
stays expect 0 false ready - <ticket
"$new" uninstall --data --yes >out
expect 1 true failed - --wait 3m <ticket
"$new" uninstall --data --yes >out
systemctl stop peer
echo "ok: a member waits for its peer, and a spent ticket ends the wait"

rm -r peer
"$new" join-secret generate --out secret >out
listed=(--join-peers '127.0.0.1:7443,127.0.0.1:17443')
ENGENHO_JOIN_SECRET=$(cat secret) expect 3 true waiting "${listed[@]}" --wait 10s
[ "$(grep -rlFf secret out err /etc/engenho /etc/systemd/system "/proc/$(pid)"/{cmdline,environ})" = /etc/engenho/join-secret ]
stays expect 3 false waiting "${listed[@]}" --join-secret-file - --wait 1s <secret
start_peer "${listed[@]}" --join-secret-file "$PWD/secret"
stays expect 0 false ready "${listed[@]}" --join-secret-file secret --wait 3m
"$new" uninstall --data --yes >out
systemctl stop peer
echo "ok: two machines form a cluster from a secret"

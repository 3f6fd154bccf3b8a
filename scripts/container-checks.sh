#!/usr/bin/env bash
# Runs three members in podman from the image of `cargo xtask dist`, and stops, replaces and kills them under an application with a
# replicated volume. Needs root, podman with netavark, aardvark-dns, catatonit and runc, a static busybox, and kubectl.
# It uses namespaces and a storage of its own. In scripts/debian-vm.sh, it uses that machine's podman as it is.
set -euo pipefail
[ "$#" -eq 1 ] || { echo "usage: $0 IMAGE_ARCHIVE" >&2; exit 2; }
archive=$(realpath "$1") scripts=$(dirname "$(realpath "$0")") slowdown=${ENGENHO_TEST_SLOWDOWN:-1}
if [ -z "${ENGENHO_IN_DEBIAN_VM:-}" ] && [ "$$" -ne 1 ]; then
  exec unshare --net --mount --pid --kill-child --mount-proc "$0" "$@"
fi

work=$(mktemp -d "${TMPDIR:-/var/tmp}/containers.XXXXXX")
cd "$work"
members=(n1 n2 n3) limits=() volume=none
export KUBECONFIG=$work/kubeconfig HOME=$work
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
if [ -z "${ENGENHO_IN_DEBIAN_VM:-}" ]; then
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /dev/shm
  ip link set lo up
  echo "nameserver 192.0.2.254" >resolv.conf
  mount --bind resolv.conf /etc/resolv.conf
  export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
  # crun refuses a host with both versions of cgroups.
  printf '[engine]\nruntime="runc"\ncgroup_manager="cgroupfs"\nevents_logger="file"\n' >containers.conf
  printf '[network]\nnetwork_backend="netavark"\nnetwork_config_dir="%s"\n' "$work/networks" >>containers.conf
  printf '[storage]\ndriver="overlay"\ngraphroot="%s"\nrunroot="/run/containers"\n' "$work/storage" >storage.conf
  # podman's defaults need CAP_SYS_RESOURCE.
  limits=(--ulimit nofile=16384:16384 --ulimit nproc=16384:16384)
fi

finish() {
  local code=$? name
  set +e
  if [ "$code" -ne 0 ]; then
    for name in "${members[@]}"; do echo "== log of $name" && podman logs --tail 60 "$name"; done
    kubectl --request-timeout=10s describe pods
  fi
  podman stop --all --time $((30 * slowdown)) >/dev/null
  podman rm --all --force >/dev/null
  cd /
  umount -q "$work/storage/overlay"
  rm -rf --one-file-system "$work"
  exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM

step() { echo "[$SECONDS s] $*"; }
fail() { echo "failed: $*" >&2; exit 1; }
kubectl() { command "${ENGENHO_KUBECTL:-kubectl}" "$@"; }
# equal WHAT EXPECTED FOUND
equal() { [ "$2" = "$3" ] || fail "$1: expected '$2', found '$3'"; }
eventually() {
  local deadline=$((SECONDS + 180 * slowdown))
  until "$@" >last 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*: $(cat last)"
    sleep "$slowdown"
  done
}
# refused TEXT ARGUMENT...: `podman run` must fail with this text, and with the command that works.
refused() {
  ! timeout $((60 * slowdown)) podman run --rm --network none "${limits[@]}" "${@:2}" >last 2>&1 || fail "podman run ${*:2} succeeded"
  xargs -d '\n' <last | grep -q "$1.*podman run -d --privileged -v engenho:/var/lib/engenho" || fail "podman run ${*:2}: $(cat last)"
}

# create NAME HOST_NAME ADDRESS: each member has other options.
create() {
  local own
  case $1 in
    n1) own=(--memory 1500m --cpus 0.9 -p 127.0.0.1:6443:6443 -p 127.0.0.1:8080:30080) ;;
    n2) own=(--init --cgroupns private) ;;
    n3) own=(--cgroupns host --memory 1400m) ;;
  esac
  podman create --name "$1" --hostname "$2" --network members --ip "$3" --privileged --no-healthcheck "${limits[@]}" "${own[@]}" \
    -v "$1:/var/lib/engenho" -v "$work/box.tar:/box.tar:ro" --stop-timeout $((10 * slowdown)) -e "ENGENHO_STOP_TIMEOUT=$((10 * slowdown))" \
    -e ENGENHO_JOIN_SECRET -e ENGENHO_JOIN_PEERS=n1,n2,n3 "$image" >/dev/null
}
start() {
  local name
  podman start "$@" >/dev/null
  for name in "$@"; do eventually podman exec "$name" engenho status --ready; done
}
# Stops containers at the same time, as Compose does. None may need SIGKILL.
stop() {
  local name began=$SECONDS stopping=()
  for name in "$@"; do
    podman stop "$name" >/dev/null &
    stopping+=($!)
  done
  wait "${stopping[@]}"
  for name in "$@"; do equal "exit code of $name" 0 "$(podman inspect --format '{{.State.ExitCode}}' "$name")"; done
  step "stopped $* in $((SECONDS - began)) s"
}
devices() { { cat /sys/block/loop*/loop/backing_file 2>/dev/null || true; } | { grep -F "$volume" || true; }; }
nothing_is_left() {
  local id
  equal "loop devices of the volume" "" "$(devices)"
  for id in $(podman ps --all --quiet --no-trunc); do
    equal "cgroups of a container" "" "$(find /sys/fs/cgroup -maxdepth 3 -name "libpod-$id*" 2>/dev/null)"
  done
}
get() { busybox wget -qO- "http://127.0.0.1:8080/$1"; }
serves() { [ "$(get history | xargs)" = "$1" ]; }
has_both_copies() { [ "$(kubectl get volumes.storage.engenho.io "$volume" -o 'jsonpath={.status.state}')" = Healthy ]; }
# The application has run and stopped once more, and its unflushed farewell is whole.
is_back() {
  history+=" stop start"
  eventually serves "$history"
  equal "the last writes" "$(get farewell.sum)" "$(get farewell | busybox md5sum)"
  eventually has_both_copies
}
identities() { podman exec n1 engenho status -o json | grep -oE '"(id|name)": "[^"]*"' | sort | xargs; }
of_pod() { kubectl get pod app-0 -o "jsonpath={$1}"; }

step "cgroups: $(stat -fc %T /sys/fs/cgroup), $(podman --version)"
image=$(podman load --quiet --input "$archive" | sed -n 's/^Loaded image[^ ]* //p')
"$scripts/busybox-image.sh" "$(command -v busybox)" "$(dpkg --print-architecture)"

step "a container that cannot run pods is refused"
refused 'not privileged' "$image"
refused 'not on a volume' --privileged --image-volume ignore "$image"
refused 'root file system is read-only' --privileged --read-only "$image"
refused 'user 1000 cannot write' --privileged --user 1000 "$image"
refused 'fail  *container .*not privileged.*not on a volume' --image-volume ignore "$image" doctor

step "three members form a cluster from one secret"
ENGENHO_JOIN_SECRET=$(podman run --rm --network none "${limits[@]}" "$image" join-secret generate)
export ENGENHO_JOIN_SECRET
podman network create --subnet 192.0.2.0/24 members >/dev/null
for n in 1 2 3; do create "n$n" "n$n" "192.0.2.1$n"; done
start n3 n2 n1
podman exec n1 engenho kubeconfig >"$KUBECONFIG"
capacity() { kubectl get node "$1" -o "jsonpath={.status.capacity.$2}"; }
equal "CPU of n1" 900m "$(capacity n1 cpu)"
for pair in n1=1500 n3=1400; do
  [[ $(capacity "${pair%=*}" memory) =~ ^(${pair#*=}Mi|$((${pair#*=} << 10))Ki|$((${pair#*=} << 20)))$ ]] || fail "memory of $pair"
done
podman exec n3 engenho doctor >report || true
if ! grep -q '^ok  *containers' report || grep -qE '^(warn|fail) +(pods|cgroups)' report; then fail "doctor: $(cat report)"; fi

step "pods run on each, and an application serves from a replicated volume"
for name in "${members[@]}"; do podman exec "$name" engenho image import /box.tar >/dev/null; done
kubectl apply --validate=false -f "$scripts/container-checks.yaml" >/dev/null
history=start
eventually serves "$history"
eventually kubectl rollout status --timeout=20s daemonset/everywhere
volume=$(kubectl get pvc data-app-0 -o 'jsonpath={.spec.volumeName}')
eventually has_both_copies
[ -n "$(devices)" ] || fail "the volume has no loop device"
if [ -e /sys/fs/cgroup/cgroup.controllers ] && [ -n "${ENGENHO_IN_DEBIAN_VM:-}" ]; then
  [ ! -e /sys/fs/cgroup/kubepods ] || fail "the pods of n3 are outside its cgroup"
fi
before=$(identities) pods=$(kubectl get pods -l app=everywhere -o name)

step "all stop at once, and start again"
stop "${members[@]}"
nothing_is_left
start "${members[@]}"
is_back
eventually kubectl rollout status --timeout=20s daemonset/everywhere
equal "pods after a restart" "$pods" "$(kubectl get pods -l app=everywhere -o name)"

step "new containers, with other addresses and host names, are the same members"
stop "${members[@]}"
nothing_is_left
podman rm "${members[@]}" >/dev/null
for n in 1 2 3; do create "n$n" "other$n" "192.0.2.2$n"; done
start "${members[@]}"
is_back
equal "members" "$before" "$(identities)"

step "they stop one after another, the application's last"
node=$(of_pod .spec.nodeName)
for name in "${members[@]}"; do [ "$name" = "$node" ] || stop "$name"; done
stop "$node"
nothing_is_left
start "${members[@]}"
is_back

step "a kill leaves no loop device"
[ -n "$(devices)" ] || fail "the volume has no loop device"
podman kill "${members[@]}" >/dev/null
timeout $((60 * slowdown)) podman wait "${members[@]}" >/dev/null
is_freed() { [ -z "$(devices)" ]; }
eventually is_freed
start "${members[@]}"
history+=" start"
eventually serves "$history"
stop "${members[@]}"
nothing_is_left
step "all passed"

#!/usr/bin/env bash
# Sets up three machines and a user with sudo, and has first_hour.py follow the manual on them. Needs root.
# The machines are namespaces on a bridge without an uplink. Their files, processes and cgroups are removed at the end.
# Usage: scripts/first-hour.sh BINARY, where BINARY has the features of the README's release build.
set -euo pipefail
self=$(realpath "$0")
repository=$(dirname "$(dirname "$self")")
mapfile -t hierarchies < <(findmnt -rn -t cgroup,cgroup2 -o TARGET | grep '^/sys/fs/cgroup' | sort -u)

# Prints the parent of the machines' cgroup in a hierarchy. On cgroup v1 it is the caller's cgroup, whose limits then apply.
parent_cgroup() {
  local options controllers path
  options=$(findmnt -rn -o FS-OPTIONS "$1" | tail -n 1)
  while IFS=: read -r _ controllers path; do
    if [[ ,$options, == *",$controllers,"* && -d $1$path ]]; then echo "$1$path" && return; fi
  done </proc/self/cgroup
  echo "$1"
}

clean_up() {
  for cgroup in "${cgroups[@]}"; do
    if [ -d "$cgroup" ]; then find "$cgroup" -depth -type d -delete || true; fi
  done
  rm -rf --one-file-system "$work"
}

on_host() {
  [[ $# == 1 && -x $1 && $EUID == 0 ]] || { echo "usage, as root: $0 BINARY" >&2; exit 2; }
  for program in sudo kubectl curl openssl rustc ip useradd; do
    command -v "$program" >/dev/null || { echo "$program is not installed" >&2; exit 2; }
  done
  work=$(mktemp -d /var/tmp/engenho-first-hour.XXXXXX)
  for hierarchy in "${hierarchies[@]}"; do echo "$(parent_cgroup "$hierarchy")/${work##*/}"; done >"$work/cgroups"
  mapfile -t cgroups <"$work/cgroups"
  trap clean_up EXIT
  mkdir -p "$work"/{bin,mnt/backups,home/reader/engenho/target/release}
  cp -r "$repository/examples" "$work/home/reader/engenho/"
  cp "$1" "$work/home/reader/engenho/target/release/engenho"
  ln -s release "$work/home/reader/engenho/target/debug"
  cp "$(command -v kubectl)" "$work/bin/"
  # The machines have no init system. This runs the command of the installed unit.
  cat >"$work/bin/systemctl" <<'END'
#!/bin/sh
runs() { ! flock -n /run/unit.lock true; }
case $1 in
start) runs || setsid -f flock -o /run/unit.lock sh -c \
  "echo \$\$ >/run/unit.pid; exec $(sed -n 's/^ExecStart=//p' /etc/systemd/system/engenho.service)" >>/var/log/engenho.log 2>&1 ;;
stop) if runs; then kill "$(cat /run/unit.pid)" && flock /run/unit.lock true; fi ;;
daemon-reload) ;;
*) exit 1 ;;
esac
END
  chmod +x "$work/bin/systemctl"
  (
    for cgroup in "${cgroups[@]}"; do
      mkdir "$cgroup"
      for file in cpuset.cpus cpuset.mems; do
        if [[ -f $cgroup/tasks && -f $cgroup/$file ]]; then cat "$cgroup/../$file" >"$cgroup/$file"; fi
      done
      echo "$BASHPID" >"$cgroup/cgroup.procs"
    done
    exec unshare --cgroup "$self" --isolate "$work"
  )
}

isolate() {
  # On cgroup v2, a cgroup with processes cannot delegate controllers.
  if [ -f /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir "/sys/fs/cgroup/${1##*/}/init"
    echo $$ >"/sys/fs/cgroup/${1##*/}/init/cgroup.procs"
  fi
  exec unshare --net --mount --ipc --pid --kill-child --mount-proc "$self" --site "$1"
}

site() {
  [ $$ = 1 ]
  local machines=() ready
  mount -t tmpfs -o mode=755 tmpfs /run
  mkdir /run/cgroup
  for hierarchy in "${hierarchies[@]}"; do
    read -r cgroup
    mount --bind "$cgroup" /run/cgroup
    umount -l "$hierarchy"
    mount --move /run/cgroup "$hierarchy"
  done <"$1/cgroups"
  # No namespace covers these settings.
  for dir in /proc/sys/{vm,kernel,fs} /sys/module; do
    if [ -d "$dir" ]; then mount --bind -o ro "$dir" "$dir"; fi
  done
  ip link add lan up type bridge
  for number in 1 2 3; do
    read -r ready < <(exec unshare --net --mount --uts "$self" --machine "$1" "$number")
    machines+=("$ready")
    ip link add "port$number" up master lan type veth peer name eth0 netns "$ready"
    nsenter -t "$ready" -n ip -batch - <<END
link set lo up
link set eth0 up
address add 192.0.2.$number/24 dev eth0
route add default via 192.0.2.254
END
  done
  # This shell stays, to reap orphans.
  python3 -B "$repository/scripts/first_hour.py" "${machines[@]}" || { tail -n 20 "$1"/m?/var/log/engenho.log; exit 1; }
}

# Prints its process ID once the machine is set up.
machine() {
  [ "$PPID" = 1 ]
  local own=/run/work/m$2
  mount -t tmpfs -o mode=755 tmpfs /run
  mkdir -p /run/{work,rust,systemd/system}
  mount --bind "$1" /run/work
  mount --bind -o ro "$(rustc --print sysroot)" /run/rust
  mkdir -p "$own"/{var/{lib,log,tmp},tmp,root,opt,usr/local/bin}
  chmod 1777 "$own"/{var/tmp,tmp}
  ln -s /run "$own/var/run"
  mkdir /run/{upper,overlay}
  mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/overlay /etc
  for dir in var tmp root opt usr/local; do mount --bind "$own/$dir" "/$dir"; done
  mount --bind /run/work/bin /usr/local/bin
  mount --bind /run/work/home /home
  mount --bind /run/work/mnt /mnt
  hostname "m$2"
  rm -rf /etc/{engenho,resolv.conf,hosts,environment}
  echo "nameserver 192.0.2.$2" >/etc/resolv.conf
  echo "127.0.0.1 localhost m$2" >/etc/hosts
  useradd --no-create-home --no-log-init --user-group reader
  chown -R reader: /home/reader
  printf '%s\n' 'Defaults secure_path=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' 'reader ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
  mount --make-rshared /
  echo $$
  exec sleep infinity
}

umask 022
case ${1:-} in
--isolate) isolate "$2" ;;
--site) site "$2" ;;
--machine) machine "$2" "$3" ;;
*) on_host "$@" ;;
esac

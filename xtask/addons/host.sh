#!/bin/sh
# The last step of a host's boot: host.sh DATA_DIR [CGROUP]. It prints a line when the host is ready, and then keeps its namespaces alive.
# CGROUP is given if the member has --standard-paths.
set -eu
data=$1 group=${2:-}
if [ -z "$group" ]; then
  ln -s "$data/log/pods" /var/log/pods
else
  rm /var/lib/kubelet
  mkdir -p /var/lib/kubelet "$data/log"
  mount --bind "$data/kubelet" /var/lib/kubelet
  mount --bind "$data/log" /var/log
  # Such a member removes every pod's cgroup that it does not know, so each host sees only a part of each hierarchy.
  for tree in $(findmnt --noheadings --list --types cgroup,cgroup2 --output TARGET); do
    mkdir -p "$tree/$group"
    for file in cpuset.cpus cpuset.mems; do
      [ ! -e "$tree/$file" ] || cp "$tree/$file" "$tree/$group/$file"
    done
    if [ "$tree" = /sys/fs/cgroup ]; then
      sed 's/[a-z_]\+/+&/g' "$tree/cgroup.controllers" >"$tree/cgroup.subtree_control"
    fi
    mount --bind "$tree/$group" "$tree"
  done
fi
[ -s /etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo
exec sleep infinity

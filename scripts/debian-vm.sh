#!/usr/bin/env bash
# Runs a command as root on a fresh Debian in a virtual machine, for what containers and sandboxes lack: Debian's kernel,
# systemd, cgroup v2, AppArmor. It has no network. The current folder and those in SHARE (separated by blanks) are where they
# are here; what it writes to them is lost. If the command exits with 75, the machine reboots and runs it again.
# So it does if the kernel's last message is the one in /mnt/expected, such as `Power down`.
# KERNEL_ARGS is added to the kernel's command line. On a busy host, set CPUS=1: two virtual CPUs spin while they wait for each other.
# ICOUNT=1 makes the machine's clock count instructions, so that a starved machine misses no deadline. MEMORY replaces the default of 4G.
# Needs root, mmdebstrap, qemu-system-x86 and qemu-utils; see docs/contributing/TESTING.md.
set -euo pipefail
[ "$#" -gt 0 ] || { echo "usage: [SHARE='DIR...'] $0 COMMAND..." >&2; exit 2; }

vm=${ENGENHO_TOOLS:-$HOME/.cache/engenho-tools}/debian-vm
packages=linux-image-amd64,systemd-sysv,dbus,apparmor,iproute2,nftables,procps,busybox-static
packages+=,containerd,containernetworking-plugins,iptables,nfs-kernel-server,sudo,e2fsprogs,podman,catatonit,netavark,aardvark-dns,crun
scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT

if ! [ -e "$vm/disk" ] || [ "$(cat "$vm/packages" 2>/dev/null)" != "$packages" ]; then
  mkdir -p "$vm"
  mmdebstrap --variant=apt --include="$packages" trixie "$scratch/root" http://deb.debian.org/debian
  cp -L "$scratch"/root/{vmlinuz,initrd.img} "$vm"
  echo debian >"$scratch/root/etc/hostname"
  echo "127.0.0.1 localhost debian" >"$scratch/root/etc/hosts"
  echo "job /mnt 9p trans=virtio 0 0" >"$scratch/root/etc/fstab"
  mke2fs -q -F -t ext4 -d "$scratch/root" "$vm/disk.part" 20G
  mv "$vm/disk.part" "$vm/disk"
  echo "$packages" >"$vm/packages"
fi

job=$scratch/job shares=() n=0
mkdir "$job"
{
  echo 'exec >>/mnt/output 2>&1; trap "echo \$? >/mnt/status" EXIT; set -e; export HOME=/root ENGENHO_IN_DEBIAN_VM=1'
  for dir in "$PWD" ${SHARE:-}; do
    n=$((n + 1)) at=/srv/$n
    shares+=(-virtfs "local,path=$dir,mount_tag=share$n,security_model=none,readonly=on")
    echo "mkdir -p $at/{lower,upper,work} ${dir@Q}"
    echo "mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 share$n $at/lower"
    echo "mount -t overlay -o lowerdir=$at/lower,upperdir=$at/upper,workdir=$at/work overlay ${dir@Q}"
  done
  echo "cd ${PWD@Q}; ${*@Q}"
} >"$job/run"

qemu-img create -q -f qcow2 -F raw -b "$vm/disk" "$scratch/disk"
status=75
while [ "$status" -eq 75 ]; do
  : >"$job/output"
  rm -f "$job"/{status,expected}
  # Emulation works everywhere; ACCEL=kvm is ten times as fast. Page table isolation and the zeroing of allocations are slow to emulate.
  qemu-system-x86_64 -accel "${ACCEL:-tcg}" -cpu Westmere -smp "${CPUS:-2}" -m "${MEMORY:-4G}" -nic none -display none -no-reboot \
    ${ICOUNT:+-icount "shift=1,sleep=off"} -serial "file:$vm/console" \
    -drive "file=$scratch/disk,format=qcow2,if=virtio,cache=unsafe" -kernel "$vm/vmlinuz" -initrd "$vm/initrd.img" \
    -virtfs "local,path=$job,mount_tag=job,security_model=none" "${shares[@]}" \
    -append "mitigations=off init_on_alloc=0 ${KERNEL_ARGS:-} "'root=/dev/vda rw console=ttyS0 panic=-1 systemd.mask=tmp.mount systemd.wants=multi-user.target systemd.run="/bin/bash /mnt/run"' &
  tail -n +1 -f --pid=$! "$job/output"
  if [ -s "$job/expected" ]; then
    grep -q "reboot: $(cat "$job/expected")" "$vm/console" || { echo "the machine ended in another way: see $vm/console" >&2; exit 1; }
    continue
  fi
  [ -s "$job/status" ] || { echo "the machine ended before the command: see $vm/console" >&2; exit 1; }
  status=$(cat "$job/status")
done
exit "$status"

#!/usr/bin/env bash
# Runs a command as root in an emulated arm64 machine with the CPU and the 16 KiB pages of a Raspberry Pi 5. It has Debian's
# kernel, cgroup v2, glibc and BusyBox. The machine of debian-vm.sh also has systemd, but can be built only for the host's architecture.
# The current folder and those in SHARE (separated by blanks) are at the same paths, read-only.
# TAP names a tap device of the host that becomes eth0; without it, there is no network. KERNEL_ARGS is added to the kernel's command line.
# Needs root, mmdebstrap, qemu-system-arm, kmod, cpio, e2fsprogs and xz-utils; see docs/contributing/TESTING.md.
set -euo pipefail
[ "$#" -gt 0 ] || { echo "usage: [SHARE='DIR...'] $0 COMMAND... | --prepare" >&2; exit 2; }

vm=${ENGENHO_TOOLS:-$HOME/.cache/engenho-tools}/arm64-vm
# tiny-initramfs is the smallest package that satisfies the kernel's dependencies.
packages=linux-image-arm64-16k,tiny-initramfs,kmod,busybox-static,libgcc-s1,dash,coreutils,mount,util-linux,e2fsprogs
scratch=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; rm -rf --one-file-system "$scratch"' EXIT

# Builds the disk and an initramfs that mounts it. No arm64 program runs on the host.
prepare() {
  local root=$scratch/root initrd=$scratch/initrd release module
  mkdir -p "$vm" "$initrd"/{dev,root}
  mmdebstrap --variant=extract --architectures=arm64 --include="$packages" trixie "$root" http://deb.debian.org/debian
  ln -sf usr/{bin,lib,sbin} "$root"
  mkdir -p "$root"/{dev,mnt,proc,root,run,sys,tmp}
  echo "127.0.0.1 localhost" >"$root/etc/hosts"
  rm -f "$root/etc/resolv.conf"
  release=$(ls "$root/lib/modules")
  # Indexing the drivers of real hardware takes long.
  (cd "$root/lib/modules/$release/kernel" && rm -rf sound drivers/{gpu,iio,infiniband,media,scsi,usb} drivers/net/{ethernet,wireless})
  depmod -b "$root" "$release"
  cp "$root/bin/busybox" "$initrd"
  {
    echo '#!/busybox sh'
    for module in $(modprobe -d "$root" -S "$release" -aD virtio_pci virtio_blk ext4 9p 9pnet_virtio | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
      xz -dc "$module" >"$initrd/$(basename "$module" .xz)"
      echo "/busybox insmod $(basename "$module" .xz)"
    done
    echo '/busybox mount -t devtmpfs dev /dev && /busybox mount -t ext4 /dev/vda /root'
    echo '/busybox mount -t 9p -o trans=virtio job /root/mnt && exec /busybox switch_root /root /bin/busybox sh /mnt/init'
  } >"$initrd/init"
  chmod +x "$initrd/init"
  (cd "$initrd" && find . | cpio --quiet -o -H newc) >"$vm/initrd"
  cp "$root/boot/vmlinuz-$release" "$vm/vmlinuz"
  cp "$root/bin/busybox" "$vm"
  mke2fs -q -F -t ext4 -d "$root" "$vm/disk" 8G
  echo "$packages" >"$vm/packages"
}

[ "$(cat "$vm/packages" 2>/dev/null)" = "$packages" ] || prepare
[ "$1" != --prepare ] || exit 0

job=$scratch/job devices=() n=0
mkdir "$job"
cat >"$job/init" <<'INIT'
export HOME=/root PATH=/usr/sbin:/usr/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount -t devtmpfs dev /dev
mkdir /dev/pts /dev/shm
mount -t devpts pts /dev/pts
busybox --install -s /usr/bin
/usr/sbin/modprobe -a virtio_net fuse loop tun
ip link set lo up
/bin/sh -e /mnt/run </dev/null >>/mnt/output 2>&1
echo $? >/mnt/status
poweroff -fn
INIT
{
  for dir in "$PWD" ${SHARE:-}; do
    n=$((n + 1))
    devices+=(-virtfs "local,path=$dir,mount_tag=share$n,security_model=none,readonly=on")
    echo "mkdir -p ${dir@Q}; mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 share$n ${dir@Q}"
  done
  echo "cd ${PWD@Q}; ${*@Q}"
} >"$job/run"
[ -z "${TAP:-}" ] || devices+=(-netdev "tap,id=net,ifname=$TAP,script=no,downscript=no" -device "virtio-net-pci,netdev=net,romfile=")

: >"$job/output"
qemu-system-aarch64 -machine virt -cpu cortex-a76 -smp "${CPUS:-1}" -m "${MEMORY:-2G}" -nic none -display none -no-reboot \
  -serial "file:$vm/console" -drive "file=$vm/disk,format=raw,if=virtio,snapshot=on" -kernel "$vm/vmlinuz" -initrd "$vm/initrd" \
  -virtfs "local,path=$job,mount_tag=job,security_model=none" "${devices[@]}" \
  -append "mitigations=off init_on_alloc=0 cryptomgr.notests quiet panic=-1 ${KERNEL_ARGS:-}" &
tail -n +1 -f --pid=$! "$job/output"
[ -s "$job/status" ] || { echo "the machine ended before the command: see $vm/console" >&2; exit 1; }
exit "$(cat "$job/status")"

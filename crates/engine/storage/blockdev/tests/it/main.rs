//! Real loop devices and ext4, under servers and keepers that are killed. The tests need root.

#![allow(clippy::disallowed_methods)]

mod helper;
mod host;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use engenho_blockdev::{IN_FLIGHT_MAX, LoopFile, Stalled, labels};
use host::{Host, kill, until, until_exit};

/// Calls `transfer` with `path` opened for direct I/O, and an aligned buffer that is filled with `byte`.
fn direct<T>(
    path: impl AsRef<Path>,
    byte: u8,
    length: usize,
    transfer: impl FnOnce(File, &mut [u8]) -> io::Result<T>,
) -> io::Result<T> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(path)?;
    let mut buffer = vec![byte; length + 4096];
    let start = buffer.as_ptr().align_offset(4096);
    transfer(file, &mut buffer[start..start + length])
}

fn write(path: impl AsRef<Path>, offset: u64, byte: u8, length: usize) -> io::Result<()> {
    direct(path, byte, length, |file, data| file.write_all_at(data, offset))
}

fn read(path: impl AsRef<Path>, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    direct(path, 0xee, length, |file, data| {
        file.read_exact_at(data, offset).map(|()| data.to_vec())
    })
}

/// Starts a write that the running server does not answer.
fn held_write(host: &Host, device: &str, offset: u64) -> JoinHandle<io::Result<()>> {
    fs::write(host.path("hold"), "").unwrap();
    let device = device.to_owned();
    thread::spawn(move || write(device, offset, b'H', 4096))
}

fn is_bound(device: &str) -> bool {
    Path::new(&device.replace("/dev", "/sys/block")).join("loop").exists()
}

#[test]
fn device_without_a_node_reads_writes_zeroes_flushes_and_grows() {
    let Some(mut host) = Host::new() else { return };
    host.shell(
        "mkdir mnt; mount -t tmpfs dev mnt; cp -a /dev/null /dev/fuse /dev/loop-control mnt; mount --move mnt /dev",
    );
    assert!(host.call("attach a/b 512").contains("the name must"));
    assert!(host.call("attach disk 100").contains("the size must"));
    let device = &host.attach();
    assert!(host.call("attach disk 512").contains("already"));
    let sysfs = device.replace("/dev", "/sys/block");
    assert_eq!(host.shell(&format!("cat {sysfs}/loop/dio")), "1\n");
    let limits = host.shell(&format!(
        "cd {sysfs}; test ! -w bdi/max_ratio || cat bdi/max_ratio queue/discard_max_bytes queue/rq_affinity"
    ));
    assert!(["", "20\n268435456\n2\n"].contains(&limits.as_str()), "{limits}");
    write(device, 512, 1, 6 << 20).unwrap();
    assert!(read(device, 512, 6 << 20).unwrap() == vec![1; 6 << 20]);
    host.shell(&format!(
        "blkdiscard -o 4096 -l 4096 {device}; blkdiscard -z -o 8192 -l 512 {device}"
    ));
    assert_eq!(
        read(device, 3584, 5632).unwrap(),
        [&[1; 512][..], &[0; 4608], &[1; 512]].concat()
    );
    host.shell(&format!("rm -f flushed; sync {device}; test -e flushed; touch full"));
    write(device, 0, b'E', 512).unwrap_err();
    write(device, 40 << 20, 2, 512).unwrap_err();
    // Growth caches the last byte, which must not hide the server's.
    let last = (64 << 20) - 512;
    let backing = File::options().write(true).open(host.path("disk")).unwrap();
    backing.write_all_at(&[3; 512], last).unwrap();
    let grown = host.call("grow disk 67108864");
    assert!(grown.contains(" 67108864 tag=new"), "{grown}");
    assert_eq!(read(device, last, 512).unwrap(), [3; 512]);
    write(device, last, 4, 512).unwrap();
    assert_eq!(read(device, last, 512).unwrap(), [4; 512]);
    assert!(host.call("grow disk 512").contains(" 67108864 tag=new"));
    // The holder keeps the number from being freed by a user of the device.
    host.shell(&format!("losetup -d {device}"));
    File::options()
        .write(true)
        .open(device)
        .unwrap()
        .write_all_at(b"cached", 40 << 20)
        .unwrap();
    assert_eq!(host.call("detach disk"), "");
    until("the unbinding", || !is_bound(device));

    let image = LoopFile::attach(&File::open(host.path("disk")).unwrap()).unwrap();
    let (path, mut text) = (image.path().to_str().unwrap().to_owned(), [0; 6]);
    File::open(&path).unwrap().read_exact_at(&mut text, 40 << 20).unwrap();
    assert_eq!(&text, b"cached");
    drop(image);
    until("the unbinding", || !is_bound(&path));

    let (keeper, _) = host.pids();
    host.call("exit");
    until_exit(keeper);
    host.group = None;
}

#[test]
fn unanswered_writes_are_served_again_and_answered_ones_are_not() {
    let Some(host) = Host::new() else { return };
    let device = &host.attach();
    let held = held_write(&host, device, 1 << 20);
    until("the held write", || host.writes() == b"H");
    // This one stays in the second slot.
    write(device, 0, b'a', 4096).unwrap();
    kill(host.pids().1);
    until("the replay", || host.writes().len() >= 3);
    fs::remove_file(host.path("hold")).unwrap();
    host.kill_keeper();
    held.join().unwrap().unwrap();
    write(device, 0, b'b', 4096).unwrap();
    kill(host.pids().1);
    assert_eq!(read(device, 0, 4096).unwrap(), [b'b'; 4096]);
    assert_eq!(read(device, 1 << 20, 4096).unwrap(), [b'H'; 4096]);
    assert_eq!(host.writes(), b"HaHHb");

    let many: Vec<_> = (0..80).map(|index| held_write(&host, device, index * 8192)).collect();
    until("a full queue", || host.writes().len() == 5 + IN_FLIGHT_MAX);
    fs::remove_file(host.path("hold")).unwrap();
    kill(host.pids().1);
    assert!(many.into_iter().all(|write| write.join().unwrap().is_ok()));
    assert_eq!(host.writes().len(), 5 + IN_FLIGHT_MAX + 80);
}

#[test]
fn ext4_is_intact_after_kills_under_load() {
    let Some(host) = Host::new() else { return };
    let device = &host.attach();
    host.shell(&format!("mkfs.ext4 -q -b 4096 {device}; mkdir mnt; mount {device} mnt"));
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [4096, 70 << 10, 3 << 20].map(|length: usize| {
        let (path, stop) = (host.path(&format!("mnt/{length}")), stop.clone());
        thread::spawn(move || {
            let last = (1..=255).cycle().find(|byte| {
                let file = File::create(&path).unwrap();
                write(&path, 0, *byte, length).unwrap();
                file.sync_all().unwrap();
                assert!(read(&path, 0, length).unwrap() == vec![*byte; length]);
                stop.load(Ordering::Relaxed)
            });
            (path, vec![last.unwrap(); length])
        })
    });
    for round in 0..30 {
        let seen = host.writes().len();
        until("more writes", || {
            host.writes().len() > seen + 10 || writers[0].is_finished()
        });
        match round % 10 {
            4 => assert!(
                host.call(&format!("grow disk {}", (32 << 20) + (round << 16)))
                    .contains("failed=false")
            ),
            9 => host.kill_keeper(),
            _ => kill(host.pids().1),
        }
    }
    stop.store(true, Ordering::Relaxed);
    let files = writers.map(|writer| writer.join().unwrap());
    assert!(host.call("detach disk").contains("in use"));
    host.shell(&format!("fstrim mnt; umount mnt; e2fsck -fn disk; mount {device} mnt"));
    assert!(files.iter().all(|(path, content)| fs::read(path).unwrap() == *content));
    host.shell("umount mnt");
}

#[test]
fn failed_device_stays_failed_and_its_users_never_reach_the_next() {
    let Some(host) = Host::new() else { return };
    let device = &host.attach();
    let user = File::options()
        .read(true)
        .custom_flags(libc::O_EXCL)
        .open(device)
        .unwrap();
    let held = held_write(&host, device, 0);
    until("the held write", || host.writes() == b"H");
    host.call("tag disk fenced");
    host.call("fail disk");
    held.join().unwrap().unwrap_err();
    kill(host.pids().1);
    assert!(host.call("list").ends_with("tag=fenced failed=true\n"));
    read(device, 0, 512).unwrap_err();
    File::open(device).unwrap().sync_all().unwrap_err();
    assert_eq!(host.call("detach disk"), "");
    write(host.attach(), 0, b'n', 512).unwrap();
    write(device, 0, b'o', 512).unwrap_err();
    assert_eq!(host.writes(), b"Hn");
    drop(user);
    assert_eq!(host.call("detach disk"), "");
    until("the unbinding", || !is_bound(device));
}

#[test]
fn device_with_a_blocked_handler_is_served_and_detached() {
    let Some(host) = Host::new() else { return };
    let device = host.attach();
    host.shell("touch block");
    let (user, path) = (File::open(&device).unwrap(), device.clone());
    let blocked = thread::spawn(move || write(path, 0, b'B', 512));
    until("the blocked write", || host.writes() == b"B");
    host.call("unblock disk");
    write(&device, 4096, b'a', 512).unwrap();
    host.call("fail disk");
    blocked.join().unwrap().unwrap_err();
    assert_eq!(host.call("detach disk"), "");
    let flush = thread::spawn(move || user.sync_all());
    until("the flush", || flush.is_finished());
    flush.join().unwrap().unwrap_err();
    until("the unbinding", || !is_bound(&device));
    // A later detach deletes the lingering device.
    host.attach();
    assert_eq!(host.call("detach disk"), "");
}

#[test]
fn last_processes_of_a_mount_namespace_can_die_and_leave_a_failed_device() {
    let mounted = thread::spawn(|| {
        let host = Host::new()?;
        let device = host.attach();
        host.shell(&format!(
            "mkfs.ext4 -q {device}; mkdir mnt; mount {device} mnt; echo dirty >mnt/file"
        ));
        // This ends the thread that waits for the first keeper, which is in the namespace too.
        host.kill_keeper();
        Some((host, device))
    });
    let Some((mut host, device)) = mounted.join().unwrap() else {
        return;
    };
    let (keeper, server) = host.pids();
    host.kill_all();
    until_exit(keeper);
    until_exit(server);
    read(&device, 0, 512).unwrap_err();
    host.start();
    assert_eq!(host.call("list"), format!("{device} disk 33554432 tag= failed=true\n"));
    assert_eq!(host.call("detach disk"), "");
    until("the unbinding", || !is_bound(&device));
}

#[test]
fn tethered_device_goes_with_a_detach_or_with_its_tether() {
    let Some(mut host) = Host::new() else { return };
    let tether = |device: &str| {
        let mut command = helper::TETHER.0.command();
        command.args(["--exact", "--ignored"]);
        let pid = helper::TETHER.start(command, Path::new(device)).unwrap();
        let holder = device.strip_prefix("/dev/loop").unwrap().parse::<u32>().unwrap() + 1;
        let flag = format!("/sys/block/loop{holder}/loop/autoclear");
        until("the tether", || fs::read_to_string(&flag).unwrap() == "1\n");
        pid.cast_signed()
    };
    let device = host.attach();
    let pid = tether(&device);
    assert_eq!(tether(&device), pid);
    host.shell(&format!("losetup -d {device}"));
    write(&device, 0, 1, 512).unwrap();
    assert_eq!(host.call("detach disk"), "");
    until_exit(pid);
    until("the unbinding", || !is_bound(&device));

    let device = host.attach();
    let (pid, (keeper, server)) = (tether(&device), host.pids());
    host.kill_all();
    until_exit(keeper);
    until_exit(server);
    assert!(is_bound(&device));
    kill(pid);
    until("the unbinding", || !is_bound(&device));
}

#[test]
fn program_that_inherits_a_device_pins_the_mount_namespace_from_its_start() {
    let Some(host) = Host::new() else { return };
    host.attach();
    // The shell stands for a server that has not reached its first line. It runs once, and fails.
    host.shell(r"echo 'readlink /proc/$$/fd/* >list; mv list files; exit 1' >it::helper::server");
    host.call("restart /bin/sh");
    until("the list", || host.path("files").exists());
    let files = fs::read_to_string(host.path("files")).unwrap();
    assert!(files.contains("/dev/fuse") && files.contains("mnt:["), "{files}");

    // Later programs do not collect descriptors.
    host.kill_keeper();
    let (keeper, server) = host.pids();
    for pid in [keeper, server] {
        let files = || host.shell(&format!("readlink /proc/{pid}/fd/* || true"));
        until("one descriptor", || files().matches("mnt:[").count() == 1);
    }
}

#[test]
fn only_the_owners_stalled_device_is_found_and_aborted() {
    let Some(host) = Host::new() else { return };
    let Some(neighbour) = Host::new() else { return };
    let (device, other) = (host.attach(), neighbour.attach());
    let find = || Stalled::find(&labels(&host.path("")).unwrap(), Duration::from_millis(50)).unwrap();
    let (held, other_held) = (held_write(&host, &device, 0), held_write(&neighbour, &other, 0));
    until("the held writes", || {
        host.writes() == b"H" && neighbour.writes() == b"H"
    });
    // udev may still be reading.
    let mut found = Vec::new();
    until("the stall", || {
        found = find();
        !found.is_empty()
    });
    assert_eq!((found.len(), &*found[0].name), (1, "disk"));
    assert_eq!(found[0].path, Path::new(&device));
    found[0].abort().unwrap();
    held.join().unwrap().unwrap_err();
    assert!(find().is_empty());

    fs::remove_file(neighbour.path("hold")).unwrap();
    kill(neighbour.pids().1);
    other_held.join().unwrap().unwrap();
}

#[test]
fn server_that_is_killed_while_it_detaches_is_replaced() {
    let Some(host) = Host::new() else { return };
    let (device, (_, server)) = (&host.attach(), host.pids());
    host.shell(&format!("touch hold; printf H >{device}"));
    thread::scope(|scope| {
        scope.spawn(|| host.call("detach disk"));
        until("the flush", || host.writes() == b"H");
        fs::remove_file(host.path("hold")).unwrap();
        kill(server);
    });
    until("the unbinding", || {
        host.call("detach disk").is_empty() && !is_bound(device)
    });
    assert_eq!(host.shell("head -c 1 disk"), "H");
}

#[test]
fn upgrade_replaces_both_binaries_unless_the_new_one_fails() {
    let Some(host) = Host::new() else { return };
    let binary = |pid: i32| fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let (device, old) = (&host.attach(), std::env::current_exe().unwrap());
    host.call("restart /bin/false");
    assert_eq!(binary(host.pids().1), old);
    write(device, 0, 1, 512).unwrap();
    host.shell(&format!("cp '{}' new", old.display()));
    host.call("restart new");
    let pids = host.pids();
    assert!(binary(pids.1).ends_with("new"));
    until("the keeper's upgrade", || binary(pids.0).ends_with("new"));
    assert_eq!(host.pids(), pids);
    kill(pids.1);
    assert_eq!(read(device, 0, 512).unwrap(), [1; 512]);
}

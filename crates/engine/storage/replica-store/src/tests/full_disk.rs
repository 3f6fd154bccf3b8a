//! A store on a small tmpfs.

use std::process::Command;

use super::*;

/// Runs the calling test again in a mount namespace, with a tmpfs of 32 MiB as `TMPDIR`. Returns true in that run.
fn is_on_small_disk() -> bool {
    const MARKER: &str = "ENGENHO_TEST_SMALL_DISK";
    if std::env::var_os(MARKER).is_some() {
        return true;
    }
    let directory = tempfile::tempdir().unwrap();
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args([
            "-m",
            "sh",
            "-c",
            r#"mount -t tmpfs -o size=32m small "$TMPDIR" && exec "$@""#,
            "sh",
        ]);
        command.env("TMPDIR", directory.path()).env(MARKER, "1");
        command
    };
    if !unshare()
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        println!("skipped: mounting a tmpfs needs root");
        return false;
    }
    let thread = std::thread::current();
    let output = unshare()
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", thread.name().unwrap()])
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("ok. 1 passed"), "{printed}");
    false
}

/// Appends until the disk is full, and returns the offset of the refused write.
fn fill(disk: &mut VolumeDisk, mut offset: u64, length: usize) -> u64 {
    let data = vec![1; length];
    while put(disk, offset, &data)
        .inspect_err(|error| assert_eq!(*error, DiskError::Full))
        .is_ok()
    {
        offset += length as u64;
    }
    offset
}

#[test]
fn full_disk_refuses_only_new_data_and_leaves_a_reserve() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(64 * MIB);
    put(&mut disk, 0, b"old").unwrap();
    disk.take_snapshot("s", 1).unwrap();
    let large_end = fill(&mut disk, 0, 128 << 10);
    assert!(
        finish(&mut disk) && disk.snapshots().unwrap().is_empty(),
        "the snapshot yields its space"
    );
    assert_eq!(disk.take_snapshot("s", 1), Err(DiskError::Full));
    let space = host.store.space().unwrap();
    assert_eq!(space.free_bytes, 0);
    let end = fill(&mut disk, large_end, 4096);
    assert!(end > large_end, "small writes go on");

    let other = host.directory.path().join("other");
    fs::write(&other, vec![1; 4 * MIB as usize]).unwrap_err();
    assert!(fs::metadata(&other).unwrap().len() > space.reserve_bytes / 3);

    // Now no block is free.
    drop(disk);
    let mut disk = host.open();
    disk.save(&[5; 2000]).unwrap();
    assert_eq!(put(&mut disk, end - 4096, &[2; 8192]), Err(DiskError::Full));
    assert_eq!(disk.read(end - 1, 2).unwrap(), [1, 0][..]);
    assert_eq!(put(&mut disk, 60 * MIB, b"new"), Err(DiskError::Full));
    put(&mut disk, 0, &vec![2; MIB as usize]).unwrap();
    settle(&mut disk).unwrap();
    assert!(disk.marked().unwrap().is_empty());
    disk.read_verified(0, end).unwrap();
    disk.mark(&(0..8).collect()).unwrap();
    disk.discard(0, 8 * MIB).unwrap();
    put(&mut disk, 60 * MIB, b"new").unwrap();
}

#[test]
fn snapshots_never_take_the_space_of_another_volume() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    let mut neighbour = host.store.open("neighbour").unwrap();
    neighbour.create(16 * MIB, None, b"").unwrap();
    for round in 1..=5 {
        put(&mut disk, 0, &vec![round; 4 * MIB as usize]).unwrap();
        disk.take_snapshot(&round.to_string(), 1).unwrap();
    }
    let ids = Vec::from_iter(disk.snapshots().unwrap().into_iter().map(|held| held.id));
    assert_eq!(ids, ["3", "4", "5"], "the oldest are given up");
    assert!(disk.work() && disk.lost_snapshots()[0].1.contains("promised"));
    put(&mut neighbour, 0, &vec![1; 16 * MIB as usize]).unwrap();
    neighbour.remove().unwrap();
    assert!(host.clone_of("3", 4 * MIB).read(0, 4 * MIB).unwrap() == vec![3; 4 * MIB as usize]);

    neighbour.create(16 * MIB, None, b"").unwrap();
    assert_eq!(disk.take_snapshot("6", 1), Err(DiskError::Full));
}

#[test]
fn volume_that_fills_most_of_its_disk_has_a_view_until_the_disk_is_full() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(30 * MIB);
    put(&mut disk, 0, &vec![1; 26 * MIB as usize]).unwrap();
    disk.take_view("backup").unwrap();
    put(&mut disk, 0, &vec![2; 2 * MIB as usize]).unwrap();
    disk.review();
    assert!(disk.read_view("backup", MIB, 2 * MIB).unwrap() == vec![1; 2 * MIB as usize]);

    fs::write(host.directory.path().join("other"), vec![1; 2 * MIB as usize]).unwrap();
    disk.review();
    assert!(disk.read_view("backup", 0, 1).unwrap_err().to_string().contains("full"));
    put(&mut disk, 26 * MIB, &vec![2; MIB as usize]).unwrap();
}

#[test]
fn fallback_yields_its_space_only_while_the_resync_goes_on() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    put(&mut disk, 0, b"old").unwrap();
    disk.keep_fallback().unwrap();
    put(&mut disk, 0, b"new").unwrap();
    disk.review();
    fs::write(host.directory.path().join("other"), vec![1; 30 * MIB as usize]).unwrap();
    disk.review();
    assert!(disk.has_fallback());
    put(&mut disk, 0, b"newer").unwrap();
    disk.review();
    assert!(!disk.has_fallback() && disk.fallback_problem().is_some());
}

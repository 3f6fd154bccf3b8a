//! A store on a small file system.

use std::process::Command;

use super::*;

/// Runs the calling test again in a mount namespace, with a tmpfs of 32 MiB as `TMPDIR`. Returns true in that run.
fn is_on_small_disk() -> bool {
    is_on(r#"mount -t tmpfs -o size=32m small "$TMPDIR""#)
}

/// Like [`is_on_small_disk`], with a Btrfs that has about 40 MiB for data.
fn is_on_small_btrfs() -> bool {
    is_on(r#"disk=$(mktemp) && truncate -s 120M "$disk" && mkfs.btrfs -q "$disk" && mount -o loop "$disk" "$TMPDIR""#)
}

fn is_on(mount: &str) -> bool {
    const MARKER: &str = "ENGENHO_TEST_SMALL_DISK";
    if std::env::var_os(MARKER).is_some() {
        return true;
    }
    let directory = tempfile::tempdir().unwrap();
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", &format!(r#"{mount} && exec "$@""#), "sh"]);
        command.env("TMPDIR", directory.path()).env(MARKER, "1");
        command
    };
    if !unshare()
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        println!("skipped: this needs root, and `{mount}` to succeed");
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

fn snapshot_ids(disk: &mut VolumeDisk) -> Vec<String> {
    disk.snapshots().unwrap().into_iter().map(|held| held.id).collect()
}

#[test]
fn snapshots_keep_their_space_until_a_volume_needs_it() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    let mut neighbour = host.store.open("neighbour").unwrap();
    neighbour.create(1024 * MIB, None, b"").unwrap();
    neighbour.allow_layers(true);
    put(&mut neighbour, 0, b"old").unwrap();
    neighbour.take_snapshot("small", 1).unwrap();
    for round in 1..=5 {
        put(&mut disk, 0, &vec![round; 4 * MIB as usize]).unwrap();
        disk.take_snapshot(&round.to_string(), 1).unwrap();
    }
    assert_eq!(snapshot_ids(&mut disk).len(), 5, "the empty neighbour needs no space");
    assert!(!disk.needs_review() && !disk.is_disturbed());

    for offset in 0..17 {
        put(&mut neighbour, offset * MIB, &vec![1; MIB as usize]).unwrap();
    }
    assert!(disk.needs_review() && disk.is_disturbed());
    disk.review();
    assert!(!disk.is_disturbed());
    assert!(disk.work() && disk.lost_snapshots()[0].1.contains("full"));
    assert_eq!(snapshot_ids(&mut disk), ["3", "4", "5"], "the oldest are given up");
    assert_eq!(snapshot_ids(&mut neighbour), ["small"]);
    neighbour.delete_snapshot("small").unwrap();
    neighbour.discard(0, 17 * MIB).unwrap();
    assert!(host.clone_of("3", 4 * MIB).read(0, 4 * MIB).unwrap() == vec![3; 4 * MIB as usize]);
}

#[test]
fn no_snapshot_is_given_up_for_a_write_that_would_still_fail() {
    if !is_on_small_disk() {
        return;
    }
    let (host, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    put(&mut disk, 0, b"old").unwrap();
    disk.take_snapshot("s", 1).unwrap();
    put(&mut disk, 0, b"new").unwrap();
    fs::write(host.directory.path().join("other"), vec![1; 31 * MIB as usize]).unwrap();
    assert_eq!(put(&mut disk, MIB, &vec![1; MIB as usize]), Err(DiskError::Full));
    assert_eq!(snapshot_ids(&mut disk), ["s"]);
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

/// Opens a volume of a namespace, and fills it with ones.
fn tenant(host: &Host, volume: &str, namespace: &str, size_mib: u64) -> VolumeDisk {
    let mut disk = host.store.open(volume).unwrap();
    disk.create(size_mib * MIB, None, b"").unwrap();
    disk.allow_layers(true);
    let label = Label {
        namespace: namespace.into(),
        ..Label::default()
    };
    host.store.set_label(volume, &label).unwrap();
    rewrite(&mut disk, size_mib, 1);
    disk
}

fn rewrite(disk: &mut VolumeDisk, size_mib: u64, value: u8) {
    (0..size_mib).for_each(|offset| put(disk, offset * MIB, &vec![value; MIB as usize]).unwrap());
}

/// Fills the disk with the snapshots of two volumes of one namespace.
fn hog(host: &Host) -> [VolumeDisk; 2] {
    let mut disks = ["hog-1", "hog-2"].map(|volume| tenant(host, volume, "hog", 1));
    for round in 0..16 {
        for disk in &mut disks {
            disk.take_snapshot(&round.to_string(), 1).ok();
            rewrite(disk, 1, round + 2);
        }
    }
    assert!(host.store.space().unwrap().free_bytes < 3 * MIB);
    disks
}

#[test]
fn snapshots_of_one_namespace_cost_no_other_its_snapshots() {
    if !is_on_small_disk() {
        return;
    }
    let host = Host::new();
    let mut disk = tenant(&host, "v", "shop", 3);
    disk.take_snapshot("early", 1).unwrap();
    let mut hogs = hog(&host);
    rewrite(&mut disk, 3, 2);
    fs::write(host.directory.path().join("other"), vec![1; MIB as usize]).unwrap();
    disk.take_snapshot("late", 2).unwrap();
    rewrite(&mut disk, 3, 3);
    for hog in &mut hogs {
        hog.take_snapshot("more", 1).ok();
        rewrite(hog, 1, 99);
    }
    assert_eq!(snapshot_ids(&mut disk), ["early", "late"]);

    let before = host.store.account().unwrap();
    assert_eq!(
        (before.data_bytes() / MIB, before.volumes[2].snapshot_bytes / MIB),
        (5, 6)
    );
    assert!(!host.store.reclaim(30 * MIB).unwrap());
    assert_eq!(host.store.account().unwrap(), before);
    assert!(host.store.reclaim(4 * MIB).unwrap());
    assert!(host.store.space().unwrap().free_bytes >= before.space.free_bytes + 4 * MIB);
    assert_eq!(snapshot_ids(&mut disk), ["early", "late"]);
    assert!(host.clone_of("early", 3 * MIB).read(0, 3 * MIB).unwrap() == vec![1; 3 * MIB as usize]);
}

#[test]
fn snapshots_make_room_for_a_view_and_a_fallback() {
    if !is_on_small_disk() {
        return;
    }
    let host = Host::new();
    let mut disk = tenant(&host, "v", "shop", 4);
    let _hogs = hog(&host);
    fs::write(host.directory.path().join("other"), vec![1; 2 * MIB as usize]).unwrap();
    disk.keep_fallback().unwrap();
    disk.take_view("backup").unwrap();
    rewrite(&mut disk, 4, 2);
    fs::write(host.directory.path().join("more"), vec![1; 2 * MIB as usize]).unwrap();
    disk.review();
    assert!(disk.has_fallback());
    assert!(disk.read_view("backup", 0, 4 * MIB).unwrap() == vec![1; 4 * MIB as usize]);
}

#[test]
fn snapshots_on_btrfs_give_way_to_a_write_only_as_far_as_needed() {
    if !is_on_small_btrfs() {
        return;
    }
    let host = Host::new();
    let mut disk = tenant(&host, "v", "shop", 1);
    disk.take_snapshot("early", 1).unwrap();
    rewrite(&mut disk, 1, 2);
    let mut hog = tenant(&host, "hog", "hog", 2);
    for round in 0..20 {
        hog.take_snapshot(&format!("{round:02}"), 1).ok();
        rewrite(&mut hog, 2, round + 2);
    }
    let before = snapshot_ids(&mut hog).len();
    tenant(&host, "neighbour", "neighbour", 14).flush().unwrap();
    assert!((1..before).contains(&snapshot_ids(&mut hog).len()), "of {before}");
    assert_eq!(snapshot_ids(&mut disk), ["early"]);
}

#[test]
fn unsynced_and_freed_data_count_at_once_on_btrfs() {
    if !is_on_small_btrfs() {
        return;
    }
    let (host, mut disk) = Host::with_volume(64 * MIB);
    let other = host.directory.path().join("other");
    fs::write(&other, vec![1; 16 * MIB as usize]).unwrap();
    let end = fill(&mut disk, 0, 128 << 10);
    let space = host.store.space().unwrap();
    assert_eq!(space.free_bytes, 0);
    let host_file = host.directory.path().join("reserve");
    fs::write(host_file, vec![1; space.reserve_bytes as usize / 2]).unwrap();
    fs::remove_file(other).unwrap();
    assert!(fill(&mut disk, end, 128 << 10) >= end + 8 * MIB);
}

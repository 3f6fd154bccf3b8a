//! Spare marks under scattered writes, and syncs beside reads.

use fastrand::Rng;

use super::*;

fn checkpoint(disk: &mut VolumeDisk) {
    settle(disk).unwrap();
    assert!(disk.marked().unwrap().is_empty());
}

#[test]
fn scattered_writes_sync_the_bitmap_once_a_zone_and_leave_no_marks() {
    let (host, mut disk) = Host::with_volume(8192 * MIB);
    let mut random = Rng::with_seed(1);
    disk.mark(&(0..1024).collect()).unwrap();
    (0..1024).for_each(|region| disk.write(region * MIB, &[7; 4096]).unwrap());
    checkpoint(&mut disk);
    let before = faults::SYNCS.get();
    for _ in 0..2 {
        (0..2048).for_each(|_| put(&mut disk, random.u64(..8192) * MIB, &[8; 4096]).unwrap());
        checkpoint(&mut disk);
    }
    let syncs = faults::SYNCS.get() - before;
    assert_eq!(syncs, 112 + 2, "one for each new zone, and one for each checkpoint");
    assert!(disk.write(0, b"unmarked").is_err());
    while disk.needs_review() {
        disk.review();
    }
    drop(disk);
    assert!(host.open().marked().unwrap().is_empty());
}

/// Writes, checkpoints and idles at random until a power cut. Returns false if that harms a block.
fn survives_power_cut(seed: u64) -> bool {
    const REGIONS: u64 = 6;
    faults::record_syncs();
    faults::SCATTERED_REGIONS_MIN.set(Some(2));
    let (host, mut disk) = Host::with_volume(REGIONS * MIB);
    let mut random = Rng::with_seed(seed);
    let (mut flushed, mut written) = ([0; REGIONS as usize], [0; REGIONS as usize]);
    for value in 1..random.u8(2..6) {
        for _ in 0..4 {
            let region = random.u64(..REGIONS);
            put(&mut disk, region * MIB, &[value; 512]).unwrap();
            written[region as usize] = value;
        }
        if random.u8(..4) > 0 {
            checkpoint(&mut disk);
            flushed = written;
        }
        (0..random.u8(..12)).for_each(|_| disk.review());
    }
    drop(disk);
    faults::cut_power(&host.path(""), &mut random);
    let mut disk = host.open();
    let marked = disk.marked().unwrap();
    (0..REGIONS).all(|region| {
        let (flushed, written) = (flushed[region as usize], written[region as usize]);
        let is_readable = disk.read(region * MIB, 1).is_ok_and(|found| found[0] >= flushed);
        is_readable && (flushed == written || marked.contains(region))
    })
}

#[test]
fn spare_marks_keep_checksums_and_marks_right_through_power_cuts() {
    assert_eq!((0..24).find(|seed| !survives_power_cut(*seed)), None);
    for bug in ["release-unsynced", "release-claimed"] {
        faults::plant(Some(bug));
        assert!((0..200).any(|seed| !survives_power_cut(seed)), "{bug} is not caught");
    }
}

#[test]
fn detached_sync_replaces_that_of_the_flush_unless_the_image_has_changed() {
    let (_host, mut disk) = Host::with_volume(MIB);
    for (is_changed, expected) in [(false, 0), (true, 1)] {
        put(&mut disk, 0, b"data").unwrap();
        let finished = disk.begin_sync().unwrap().run();
        assert_eq!(disk.read(0, 4).unwrap(), "data");
        if is_changed {
            put(&mut disk, 0, b"late").unwrap();
        }
        disk.end_sync(finished);
        let before = faults::SYNCS.get();
        disk.flush().unwrap();
        assert_eq!(faults::SYNCS.get() - before, expected);
        assert!(disk.begin_sync().is_none());
    }
}

#[test]
fn failed_detached_sync_fails_the_flush_also_in_the_next_process() {
    for is_closed in [false, true] {
        let (host, mut disk) = Host::with_volume(MIB);
        put(&mut disk, 0, b"data").unwrap();
        faults::inject(|path| path.ends_with("image"));
        let finished = disk.begin_sync().unwrap().run();
        faults::heal();
        if is_closed {
            drop(disk);
            disk = host.open();
        } else {
            disk.end_sync(finished);
        }
        assert!(disk.flush().is_err() && disk.has_failed());
    }
}

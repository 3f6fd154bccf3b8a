//! Marks ahead of a sequential writer.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use super::*;

fn append(disk: &mut VolumeDisk, regions: Range<u64>) {
    regions.for_each(|region| put(disk, region * MIB, &[7; 4096]).unwrap());
}

#[test]
fn sequential_writes_share_syncs_and_leave_no_marks() {
    let (host, mut disk) = Host::with_volume(300 * MIB);
    disk.load().unwrap();
    let changes = Rc::new(Cell::new(0));
    let counter = changes.clone();
    faults::inject(move |path| {
        counter.set(counter.get() + u32::from(path.ends_with("bitmap")));
        false
    });
    append(&mut disk, 0..256);
    assert_eq!(changes.get(), 2 * 10, "each update is a write and a sync");
    assert_eq!(disk.marked().unwrap(), (0..256).collect());
    assert!(disk.write(256 * MIB, b"unmarked").is_err());
    settle(&mut disk).unwrap();
    drop(disk);
    assert!(host.open().marked().unwrap().is_empty());
}

#[test]
fn written_regions_keep_their_marks_through_a_checkpoint_and_a_power_cut() {
    for seed in 0..4 {
        faults::record_syncs();
        let (host, mut disk) = Host::with_volume(7 * MIB + 4096);
        append(&mut disk, 0..5);
        disk.unmark(&(0..2).collect()).unwrap();
        append(&mut disk, 5..7);
        drop(disk);
        faults::cut_power(&host.path(""), &mut fastrand::Rng::with_seed(seed));
        let mut disk = host.open();
        assert!(Regions::from_iter(2..7).without(&disk.marked().unwrap()).is_empty());
        append(&mut disk, 7..8);
    }
}

#[test]
fn damage_ahead_of_a_writer_is_still_found_after_a_crash() {
    let damages: [fn(&DataFile); 2] = [
        |image| image.write(5 * MIB, b"!").unwrap(),
        |image| image.punch(5 * MIB..6 * MIB).unwrap(),
    ];
    for damage in damages {
        let (host, mut disk) = Host::with_volume(16 * MIB);
        append(&mut disk, 5..6);
        settle(&mut disk).unwrap();
        damage(&DataFile::open(host.path("replica/image"), Access::Write).unwrap());
        append(&mut disk, 0..5);
        drop(disk);
        assert_eq!(host.open().read(5 * MIB, 1), Err(DiskError::Corrupt));
    }
}

//! Copy-on-write snapshots, views and adopted imports.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::layer::{Entry, Layer, Role};

fn ids(disk: &mut VolumeDisk) -> Vec<String> {
    disk.snapshots().unwrap().into_iter().map(|held| held.id).collect()
}

/// A volume of 4 MiB of ones, with the snapshots a, b and c, each followed by a write to a region of its own.
fn chain_of_three() -> (Host, VolumeDisk) {
    let (host, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    put(&mut disk, 0, &vec![1; 4 * MIB as usize]).unwrap();
    settle(&mut disk).unwrap();
    for (region, id) in (0..).zip(["a", "b", "c"]) {
        disk.take_snapshot(id, region + 1).unwrap();
        put(&mut disk, region * MIB, &vec![2; MIB as usize]).unwrap();
    }
    settle(&mut disk).unwrap();
    (host, disk)
}

fn first_bytes(host: &Host, id: &str) -> [u8; 4] {
    let mut clone = host.clone_of(id, 4 * MIB);
    [0, 1, 2, 3].map(|region| clone.read(region * MIB, MIB).unwrap()[0])
}

fn used_mib(host: &Host) -> u64 {
    crate::layout::used_bytes(&host.path("")) / MIB
}

#[test]
fn volume_whose_snapshot_is_being_read_is_not_idle() {
    let (host, disk) = chain_of_three();
    let chains = host.store.chains.of(&host.path(""));
    let reading = chains.lock();
    assert!(!disk.is_idle());
    drop(reading);
    assert!(disk.is_idle());
}

#[test]
fn snapshot_is_finished_at_once_and_takes_only_the_space_of_changes() {
    let (host, mut disk) = chain_of_three();
    disk.take_snapshot("d", 4).unwrap();
    assert!(disk.snapshots().unwrap().iter().all(|held| held.finished) && !disk.has_work());
    assert_eq!(
        (used_mib(&host), host.store.account().unwrap().snapshot_bytes() / MIB),
        (7, 3)
    );
    assert_eq!(host.store.inventory().unwrap()[0].snapshots, disk.snapshots().unwrap());
    assert_eq!(first_bytes(&host, "b"), [2, 1, 1, 1]);
    assert!(disk.take_snapshot("a", 1).is_ok() && disk.take_snapshot("a", 9).is_err());
}

#[test]
fn deleted_snapshots_and_replicas_return_their_space() {
    let (host, mut disk) = chain_of_three();
    disk.delete_snapshot("b").unwrap();
    disk.remove().unwrap();
    finish(&mut disk);
    assert_eq!(
        (first_bytes(&host, "a"), first_bytes(&host, "c")),
        ([1; 4], [2, 2, 1, 1])
    );
    assert_eq!(used_mib(&host), 6);

    disk.create(MIB, None, b"again").unwrap();
    put(&mut disk, 0, b"new").unwrap();
    disk.delete_snapshot("c").unwrap();
    finish(&mut disk);
    assert_eq!((first_bytes(&host, "a"), used_mib(&host)), ([1; 4], 4));
    disk.remove().unwrap();
    drop(disk);
    assert_eq!(first_bytes(&host, "a"), [1; 4]);
    host.open().delete_snapshot("a").unwrap();
    assert!(!host.path("").exists());
}

#[test]
fn announced_writes_share_three_syncs() {
    let (_host, mut disk) = chain_of_three();
    let writes = Vec::from_iter((0..8).map(|index| (3 * MIB + (index << 17), 4096)));
    disk.mark(&Regions::from_iter([3])).unwrap();
    let updates = Rc::new(Cell::new(0));
    let counter = updates.clone();
    faults::inject(move |path| {
        counter.set(counter.get() + u32::from(path.ends_with("extents")));
        false
    });
    disk.prepare(&[(0, 256 * MIB)]);
    assert_eq!(updates.get(), 0, "a large discard waits for its turn");
    disk.prepare(&writes);
    writes
        .iter()
        .for_each(|(offset, _)| disk.write(*offset, &[3; 4096]).unwrap());
    assert_eq!(updates.get(), 2, "one write and one sync");
}

#[test]
fn damaged_layer_is_reported_and_takes_only_older_snapshots_with_it() {
    let damages: [fn(&Host); 3] = [
        |host| host.overwrite("replica/layers/2/extents", 2, &[0]),
        |host| fs::write(host.path("replica/layers/2/checksums"), "").unwrap(),
        |host| fs::remove_dir_all(host.path("replica/layers/2")).unwrap(),
    ];
    for damage in damages {
        let (host, _) = chain_of_three();
        damage(&host);
        let mut disk = host.open();
        assert_eq!(ids(&mut disk), ["c"]);
        assert!(disk.lost_snapshots().iter().map(|(id, _)| id).eq(["b", "a"]));
        put(&mut disk, 3 * MIB, b"new").unwrap();
        assert_eq!(first_bytes(&host, "c"), [2, 2, 1, 1]);
    }
}

#[test]
fn volume_outlives_layers_that_are_deleted_by_hand() {
    let (host, mut disk) = chain_of_three();
    fs::remove_dir_all(host.path("replica/layers")).unwrap();
    put(&mut disk, 3 * MIB, b"new").unwrap();
    assert!(disk.work() && ids(&mut disk).is_empty());
}

#[test]
fn edited_image_has_no_snapshots() {
    let (host, _) = chain_of_three();
    host.overwrite("replica/image", 3 * MIB, b"edited");
    fs::remove_file(host.path("replica/checksums")).unwrap();
    let mut disk = host.open();
    assert_eq!(disk.read(3 * MIB, 6).unwrap(), "edited");
    assert!(ids(&mut disk).is_empty());
}

#[test]
fn repair_of_the_replica_repairs_its_snapshots_and_views() {
    let (host, mut disk) = chain_of_three();
    disk.take_view("backup").unwrap();
    host.overwrite("replica/image", 3 * MIB + 5000, b"rot");
    assert!(matches!(
        disk.read_view("backup", 3 * MIB, 8192),
        Err(Error::Corrupt { .. })
    ));
    assert!(matches!(host.try_clone("a", 4 * MIB), Err(DiskError::Damaged(_))));
    assert_eq!(disk.take_damage(), Regions::from_iter([3]));

    // A write beside one of two damaged blocks preserves it as it is.
    host.overwrite("replica/image", 3 * MIB + 100_000, b"rot");
    put(&mut disk, 3 * MIB, &[2; 512]).unwrap();
    let mut region = vec![1; MIB as usize];
    region[..512].fill(2);
    disk.replace(3 * MIB, &region).unwrap();
    assert!(disk.read_view("backup", 3 * MIB, MIB).unwrap() == vec![1; MIB as usize]);
    assert_eq!((first_bytes(&host, "a"), used_mib(&host)), ([1; 4], 7));
}

#[test]
fn view_keeps_its_moment_and_its_own_writes() {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    put(&mut disk, MIB - 2, b"1111").unwrap();
    disk.take_view("backup").unwrap();
    put(&mut disk, MIB, b"22").unwrap();
    put(&mut disk, 0, b"22").unwrap();
    disk.write_view("backup", MIB - 1, b"3").unwrap();
    disk.discard_view("backup", MIB + 1, 1).unwrap();
    assert_eq!(disk.read_view("backup", MIB - 2, 4).unwrap(), "131\0");
    assert_eq!(disk.read_view("backup", 0, 2).unwrap(), "\0\0");
    assert_eq!(disk.read(MIB - 2, 4).unwrap(), "1122");
    assert!(disk.read_view("backup", 2 * MIB, 1).is_err());

    for file in ["image", "checksums"] {
        let file = DataFile::open(host.path("scratch/1").join(file), Access::Write).unwrap();
        file.punch(0..2 * MIB).unwrap();
    }
    assert!(disk.read_view("backup", MIB, 1).is_err(), "a lost writeback is noticed");
    disk.drop_view("backup");
    assert!(!host.path("scratch/1").exists() && disk.view_bytes("backup").is_err());
}

#[test]
fn import_becomes_the_replica_without_a_copy() {
    let host = Host::new();
    let image = host.store.restore_directory().unwrap().join("i");
    fs::write(&image, [7; 8192]).unwrap();
    let inode = fs::metadata(&image).unwrap().ino();
    host.store.import_snapshot("v", &image).unwrap();
    let seed = Seed {
        volume: String::new(),
        snapshot: "v".into(),
    };
    for count in 0.. {
        faults::stop_after(count);
        let created = host.open().create(MIB, Some(&seed), b"");
        faults::heal();
        if created.is_ok() {
            break;
        }
    }
    let status = fs::metadata(host.path("replica/image")).unwrap();
    assert_eq!((status.ino(), status.nlink()), (inode, 1));
    assert_eq!(host.open().read(8191, 2).unwrap(), [7, 0][..]);
    host.store.delete_import("v").unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn garbled_list_of_extents_is_refused(bytes in prop_oneof![vec(any::<u8>(), 0..1200), vec(Just(0), 0..1200)]) {
        let directory = tempfile::tempdir().unwrap();
        let entry = Entry { number: 1, size_bytes: MIB, role: Role::Fallback };
        Layer::create(directory.path(), entry.clone()).unwrap();
        fs::write(directory.path().join("1/extents"), bytes).unwrap();
        prop_assert!(Layer::open(directory.path(), entry).unwrap_err().is_loss());
    }
}

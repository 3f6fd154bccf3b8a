//! Snapshots, clones, exports and imports.

use super::*;

#[test]
fn snapshots_keep_their_moment_and_outlive_the_replica() {
    let (host, mut disk) = Host::with_volume(3 * MIB);
    put(&mut disk, MIB - 2, b"1111").unwrap();
    disk.take_snapshot("a", 1).unwrap();
    put(&mut disk, MIB, b"22").unwrap();
    disk.take_snapshot("b", 2).unwrap();
    disk.grow(4 * MIB).unwrap();
    put(&mut disk, 3 * MIB - 1, b"33").unwrap();
    disk.discard(0, 2 * MIB).unwrap();
    assert!(disk.snapshots().unwrap().iter().all(|snapshot| !snapshot.finished));
    assert!(finish(&mut disk));
    assert!(disk.take_snapshot("a", 1).is_ok() && disk.take_snapshot("a", 9).is_err());
    disk.remove().unwrap();
    for (id, expected) in [("a", "1111"), ("b", "1122")] {
        let mut clone = host.clone_of(id, 5 * MIB);
        disk.delete_snapshot(id).unwrap();
        assert_eq!(clone.read(MIB - 2, 4).unwrap(), expected);
        assert!(crate::data_file::is_zero(&clone.read(2 * MIB, 3 * MIB).unwrap()));
    }
    assert!(!host.path("").exists());
}

#[test]
fn failing_snapshot_does_not_fail_the_volume() {
    for count in 0.. {
        let (host, mut disk) = Host::with_volume(MIB);
        put(&mut disk, 0, b"old").unwrap();
        let mut allowed = 0..count;
        faults::inject(move |path| path.iter().any(|part| part == "scratch") && allowed.next().is_none());
        let _ = disk.take_snapshot("s", 1);
        put(&mut disk, 0, b"new").unwrap();
        settle(&mut disk).unwrap();
        faults::heal();
        assert_eq!(disk.read(0, 3).unwrap(), "new");
        assert_eq!(fs::read_dir(host.path("scratch")).unwrap().count(), 0);
        if disk.snapshot_problem().is_none() {
            assert_eq!(host.clone_of("s", MIB).read(0, 3).unwrap(), "old");
            break;
        }
        assert_eq!(disk.snapshots().unwrap(), []);
    }
}

#[test]
fn corruption_fails_clones_and_exports() {
    let (host, mut disk) = Host::with_volume(MIB);
    put(&mut disk, 0, b"data").unwrap();
    host.overwrite("replica/image", 0, b"!");
    disk.take_snapshot("s", 1).unwrap();
    disk.take_export("s").unwrap();
    finish(&mut disk);
    assert!(matches!(host.try_clone("s", MIB), Err(DiskError::Damaged(_))));
    assert!(disk.export("s").unwrap_err().to_string().contains("checksum"));
}

#[test]
fn exported_image_can_be_imported_as_a_seed() {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    put(&mut disk, MIB, b"old").unwrap();
    disk.take_export("backup").unwrap();
    put(&mut disk, MIB, b"new").unwrap();
    assert_eq!(
        (disk.export("backup").unwrap(), disk.snapshots().unwrap()),
        (None, vec![])
    );
    finish(&mut disk);
    let (export, image) = (
        disk.export("backup").unwrap().unwrap(),
        host.store.restore_directory().unwrap().join("i"),
    );
    fs::copy(&export, &image).unwrap();
    disk.drop_export("backup").unwrap();
    assert!(!export.exists() && disk.export("backup").is_err());

    let (mut restored, seed) = (
        host.store.open("w").unwrap(),
        Seed {
            volume: String::new(),
            snapshot: "r".into(),
        },
    );
    assert!(
        restored.create(2 * MIB, Some(&seed), b"").is_err(),
        "the seed is missing"
    );
    host.store.import_snapshot("r", &image).unwrap();
    assert!(restored.create(MIB, Some(&seed), b"").is_err(), "the seed is larger");
    restored.create(2 * MIB, Some(&seed), b"").unwrap();
    host.store.delete_import("r").unwrap();
    assert_eq!(restored.read(MIB, 3).unwrap(), "old");
}

#[test]
fn import_has_the_checksums_of_all_regions() {
    let host = Host::new();
    let image = host.store.restore_directory().unwrap().join("i");
    let content = Vec::from_iter((1..=8).map(|region| vec![region; MIB as usize])).concat();
    fs::write(&image, &content).unwrap();
    host.store.import_snapshot("v", &image).unwrap();
    let seed = Seed {
        volume: String::new(),
        snapshot: "v".into(),
    };
    let mut disk = host.store.open("v").unwrap();
    disk.create(8 * MIB, Some(&seed), b"").unwrap();
    assert!(disk.read(0, 8 * MIB).unwrap() == content);
}

//! The stored format. The archives in `fixtures` must open in every later release, so never write one again.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::metadata::Metadata;

fn sample() -> Host {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    let label = Label {
        namespace: "shop".into(),
        claim: "data".into(),
        persistent_volume: "pv".into(),
    };
    host.store.set_label("v", &label).unwrap();
    put(&mut disk, 4094, b"clean").unwrap();
    disk.take_snapshot("s", 42).unwrap();
    settle(&mut disk).unwrap();
    put(&mut disk, MIB, b"dirty").unwrap();
    disk.save(b"second").unwrap();
    host
}

/// A deleted replica with the snapshot `r`, and a replica with `s`, a deleted layer and a fallback.
fn layered_sample() -> Host {
    let (host, mut disk) = Host::with_volume(MIB);
    disk.allow_layers(true);
    put(&mut disk, 0, b"retired").unwrap();
    disk.take_snapshot("r", 41).unwrap();
    disk.remove().unwrap();
    disk.create(MIB, None, b"second").unwrap();
    put(&mut disk, 65_534, b"1111").unwrap();
    disk.take_snapshot("s", 42).unwrap();
    put(&mut disk, 65_534, b"22").unwrap();
    disk.take_snapshot("t", 43).unwrap();
    put(&mut disk, 65_536, b"33").unwrap();
    disk.keep_fallback().unwrap();
    put(&mut disk, 65_535, b"44").unwrap();
    disk.delete_snapshot("t").unwrap();
    host
}

/// Unpacks an archive, and checks that this release writes the same files.
fn unpack(archive: &[u8], written: &Host) -> Host {
    let host = Host::new();
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(archive))
        .entries()
        .unwrap()
    {
        let mut entry = entry.unwrap();
        entry.unpack_in(host.directory.path()).unwrap();
        let path = entry.path().unwrap();
        let read = |host: &Host| fs::read(host.directory.path().join(&path)).ok();
        assert!(
            read(&host) == read(written),
            "{} changed; add a format version",
            path.display()
        );
    }
    host
}

#[test]
fn version_2_is_read_and_written() {
    let host = unpack(include_bytes!("../../fixtures/version-2.tar.gz"), &layered_sample());
    let metadata = fs::read(host.path("replica/metadata.0")).unwrap();
    assert_eq!(Metadata::decode(&metadata).unwrap().0, 2, "0.3.0 must refuse it");
    let mut disk = host.open();
    assert_eq!(disk.read(65_534, 4).unwrap(), "2443");
    assert_eq!(host.clone_of("r", MIB).read(0, 7).unwrap(), "retired");
    disk.revert().unwrap();
    finish(&mut disk);
    assert_eq!(disk.read(65_534, 4).unwrap(), "2233");
    assert_eq!(host.clone_of("s", MIB).read(65_534, 4).unwrap(), "1111");
}

#[test]
fn snapshot_of_version_1_stays_whole_beside_layers() {
    let host = unpack(include_bytes!("../../fixtures/version-1.tar.gz"), &sample());
    let mut disk = host.open_layered();
    disk.take_snapshot("t", 43).unwrap();
    put(&mut disk, 4094, b"newer").unwrap();
    disk.remove().unwrap();
    assert_eq!(host.clone_of("s", 2 * MIB).read(4094, 5).unwrap(), "clean");
    assert_eq!(host.clone_of("t", 2 * MIB).read(MIB, 5).unwrap(), "dirty");
}

#[test]
fn version_1_is_read_and_written() {
    let host = unpack(include_bytes!("../../fixtures/version-1.tar.gz"), &sample());
    assert_eq!(host.store.inventory().unwrap()[0].label.as_ref().unwrap().claim, "data");
    let mut disk = host.open();
    assert_eq!(disk.load().unwrap().unwrap(), b"second");
    assert_eq!(disk.marked().unwrap(), Regions::from_iter([1]));
    assert!(disk.read_verified(0, 2 * MIB).unwrap() == fs::read(host.path("replica/image")).unwrap());
    assert_eq!(disk.snapshots().unwrap()[0].cut, 42);
    assert_eq!(host.clone_of("s", 2 * MIB).read(4094, 5).unwrap(), "clean");
}

#[test]
fn damaged_copy_of_the_metadata_is_repaired_without_going_back() {
    let host = sample();
    for file in ["replica/metadata.0", "replica/metadata.1", "replica/metadata.0"] {
        host.overwrite(file, 25, b"!");
        assert_eq!(host.open().load().unwrap().unwrap(), b"second");
    }
    host.overwrite("replica/metadata.0", 25, b"!");
    host.overwrite("replica/metadata.1", 25, b"!");
    assert!(host.open().load().unwrap_err().to_string().contains("damaged"));
}

#[test]
fn newer_version_is_refused_and_left_alone() {
    let host = sample();
    let mut bytes = Metadata::new(MIB, vec![]).encode()[..24].to_vec();
    bytes[12] = 3;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    host.overwrite("replica/metadata.0", 0, &bytes);
    assert!(host.open().load().unwrap_err().to_string().contains("upgrade engenho"));
    assert!(fs::read(host.path("replica/metadata.0")).unwrap().starts_with(&bytes));
}

#[test]
fn newer_label_is_refused_and_a_damaged_one_is_replaced() {
    let (host, newer) = (sample(), r#"{"version":2,"claim":{"name":"data"}}"#);
    fs::write(host.path("label.json"), newer).unwrap();
    let refusal = host.store.set_label("v", &Label::default()).unwrap_err().to_string();
    assert!(refusal.contains("label.json has the format version 2"), "{refusal}");
    assert_eq!(host.store.inventory().unwrap()[0].problem, Some(refusal));
    assert_eq!(fs::read_to_string(host.path("label.json")).unwrap(), newer);

    fs::write(host.path("label.json"), "{").unwrap();
    host.store.set_label("v", &Label::default()).unwrap();
    assert_eq!(host.store.inventory().unwrap()[0].label, Some(Label::default()));
}

#[test]
fn metadata_that_cannot_be_opened_is_not_reported_as_damaged() {
    let host = sample();
    host.overwrite("replica/metadata.1", 25, b"!");
    fs::remove_file(host.path("replica/metadata.0")).unwrap();
    std::os::unix::fs::symlink("metadata.0", host.path("replica/metadata.0")).unwrap();
    assert!(matches!(host.open().load(), Err(DiskError::Io(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn metadata_round_trips_and_rejects_any_change(size_bytes: u64, payload: Vec<u8>, at: usize, flip in 1..=255u8) {
        let metadata = Metadata::new(size_bytes, payload);
        let mut bytes = metadata.encode();
        prop_assert_eq!(Metadata::decode(&bytes), Some((1, metadata)));
        let at = at % bytes.len();
        prop_assert_eq!(Metadata::decode(&bytes[..at]), None);
        bytes[at] ^= flip;
        prop_assert_eq!(Metadata::decode(&bytes), None);
    }

    #[test]
    fn garbled_bitmap_marks_everything(bytes in prop_oneof![vec(any::<u8>(), 0..1200), vec(Just(0), 0..1200)]) {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("bitmap"), bytes).unwrap();
        prop_assert_eq!(crate::bitmap::Bitmap::open(directory.path(), 5000 * MIB).unwrap().marked().len(), 5000);
    }
}

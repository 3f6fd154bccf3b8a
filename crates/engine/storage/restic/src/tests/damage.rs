//! Checks, repairs and backups of damaged repositories.

use rustic_core::repofile::BlobType;

use super::*;
use crate::{CheckOptions, CheckReport, ReadData, Unreadable};

impl Fixture {
    pub(super) fn check(&self, share: ReadData) -> CheckReport {
        self.repository.check(&CheckOptions::new(share)).unwrap()
    }

    /// Adds files that do not compress, and are one blob each.
    pub(super) fn add_files(&self, numbers: std::ops::Range<u64>, bytes: usize) {
        for number in numbers {
            let mut random = vec![0_u8; bytes];
            fastrand::Rng::with_seed(number).fill(&mut random);
            fs::write(self.volume.join(format!("file-{number}")), random).unwrap();
        }
    }

    /// Returns the path of the largest pack of this kind.
    fn pack(&self, kind: BlobType) -> String {
        let reader = self.repository.reader().unwrap();
        let packs = reader.index.packs().filter(|pack| pack.blobs[0].kind == kind);
        packs.max_by_key(|pack| pack.bytes()).unwrap().name()
    }

    fn edit(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let storage = &self.repository.storage;
        let mut content = storage.read(name, None).unwrap().unwrap().to_vec();
        change(&mut content);
        storage.write(name, content.into()).unwrap();
    }

    fn warnings_of_backup(&self, parent: &Snapshot) -> Vec<String> {
        let request = BackupRequest {
            path: "/shop/data".to_owned(),
            parent: Some(parent.id.clone()),
            ..BackupRequest::default()
        };
        let backup = self.repository.backup(&self.volume, &request).unwrap();
        self.assert_restores(&backup.snapshot);
        backup.warnings
    }

    fn assert_intact(&self) {
        let report = self.check(ReadData::All);
        assert!(report.is_intact() && report.read_packs == report.packs, "{report:?}");
    }

    fn assert_restic_accepts(&self) {
        if restic(Path::new("."), "version").is_err() {
            return println!("skipped: restic is not installed");
        }
        self.restic("check --read-data");
    }
}

#[test]
fn flipped_bit_is_found_by_one_part_and_healed_by_a_repair_and_a_backup() {
    let fixture = Fixture::new();
    let empty = fixture.backup(None).unwrap();
    fixture.add_files(0..5, 10_000);
    let snapshot = fixture.backup(None).unwrap();
    fixture.assert_intact();
    assert!(fixture.repository.repair_index().unwrap().is_empty());
    let pack = fixture.pack(BlobType::Data);
    fixture.edit(&pack, |content| content[25_000] ^= 1);

    let unread = fixture.check(ReadData::None);
    assert!(unread.is_intact() && unread.read_packs == 0 && unread.snapshots == 2);
    let parts = [1, 2, 3].map(|number| fixture.check(ReadData::Part { number, of: 3 }));
    assert_eq!(parts.iter().map(|part| part.read_bytes).sum::<u64>(), unread.pack_bytes);
    let damaged = Vec::from_iter(parts.iter().filter(|part| !part.is_intact()));
    assert_eq!(damaged.len(), 1);
    assert_eq!(damaged[0].damaged_packs, [pack.as_str()]);
    assert_eq!(damaged[0].damaged_snapshots, [snapshot.id.as_str()]);
    for (number, of) in [(0, 3), (4, 3), (0, 0), (1, 257)] {
        let refused = fixture
            .repository
            .check(&CheckOptions::new(ReadData::Part { number, of }));
        assert!(matches!(refused, Err(Error::InvalidInput(_))));
    }
    let error = fixture.repository.verify(&snapshot.id).unwrap_err().to_string();
    assert!(error.contains(&pack), "{error}");
    fixture.repository.verify(&empty.id).unwrap();
    let assert_restore_finds_damage = || {
        let target = TempDir::new().unwrap();
        let error = fixture.repository.restore(&snapshot.id, target.path()).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains("file-"), "{error}");
    };
    assert_restore_finds_damage();

    let repaired = fixture.repository.repair_index().unwrap();
    assert_restore_finds_damage();
    assert_eq!((repaired.salvaged_blobs, repaired.lost_blobs), (4, 1));
    assert_eq!(fixture.check(ReadData::All).damaged_snapshots, [snapshot.id.as_str()]);
    assert!(fixture.warnings_of_backup(&snapshot).is_empty());
    fixture.assert_restores(&snapshot);
    fixture.assert_intact();
    fixture.assert_restic_accepts();
}

#[test]
fn backup_stores_lost_data_again_and_warns() {
    let fixture = Fixture::new();
    fixture.add_files(0..5, 10_000);
    let snapshot = fixture.backup(None).unwrap();
    let storage = &fixture.repository.storage;
    for kind in [BlobType::Data, BlobType::Tree] {
        for (is_removed, is_in_use) in [(false, false), (true, false), (true, true)] {
            let pack = fixture.pack(kind);
            if is_removed {
                storage.remove(&pack).unwrap();
            } else {
                fixture.edit(&pack, |content| content.truncate(content.len() / 2));
            }
            // Another backup's lock prevents the repair.
            let other = is_in_use.then(|| fixture.repository.lock(Access::Shared).unwrap());
            let warnings = fixture.warnings_of_backup(&snapshot);
            assert!(warnings.len() == 1 && warnings[0].contains(&pack), "{warnings:?}");
            drop(other);
            let report = fixture.check(ReadData::None);
            assert_eq!(report.missing_packs.len(), usize::from(is_in_use), "{report:?}");
            assert!(report.damaged_snapshots.is_empty(), "{report:?}");
            fixture.repository.repair_index().unwrap();
            fixture.assert_intact();
        }
    }
    // The backup itself finds a damaged tree, because it reads the trees back.
    fixture.edit(&fixture.pack(BlobType::Tree), |content| content[20] ^= 1);
    assert_eq!(fixture.warnings_of_backup(&snapshot).len(), 1);
    fixture.assert_restic_accepts();
    fixture.repository.prune().unwrap();
    fixture.assert_intact();
}

#[test]
fn damaged_or_lost_index_is_rebuilt_from_the_packs() {
    let fixture = Fixture::new();
    fixture.add_files(0..3, 1000);
    let snapshot = fixture.backup(None).unwrap();
    let storage = &fixture.repository.storage;
    let only = |folder: &str| format!("{folder}/{}", hex(&storage.list(folder).unwrap()[0].0));
    for is_removed in [false, true] {
        let index = only("index");
        if is_removed {
            storage.remove(&index).unwrap();
        } else {
            fixture.edit(&index, |content| content[20] ^= 1);
        }
        let report = fixture.check(ReadData::All);
        assert_eq!(report.damaged_files.contains(&index), !is_removed);
        assert_eq!((report.unindexed_packs, report.damaged_snapshots.len()), (2, 1));
        assert_eq!(fixture.repository.repair_index().unwrap().added_packs, 2);
        fixture.assert_intact();
    }
    fixture.assert_restores(&snapshot);
    fixture.assert_restic_accepts();

    let names = [only("keys"), only("snapshots")];
    for name in &names {
        fixture.edit(name, |content| content[20] ^= 1);
    }
    assert_eq!(fixture.check(ReadData::None).damaged_files, names);
    let unreadable = fixture.repository.list_with_unreadable().unwrap().1;
    assert_eq!(unreadable, [Unreadable::Unlabelled(snapshot.id.clone())]);
    assert!(matches!(fixture.repository.prune(), Err(Error::Format(_))));
    fixture.repository.forget(&[snapshot.id]).unwrap();
    fixture.repository.prune().unwrap();
    // As on a disk that is no longer mounted.
    fs::remove_dir_all(fixture.home.path().join("repository")).unwrap();
    assert!(matches!(
        fixture.repository.repair_index(),
        Err(Error::NoRepository { .. })
    ));
    let checked = fixture.repository.check(&CheckOptions::default());
    assert!(matches!(checked, Err(Error::NoRepository { .. })));
}

#[test]
fn label_describes_a_damaged_or_missing_snapshot_until_it_is_forgotten_or_pruned() {
    let fixture = Fixture::new();
    let repository = &fixture.repository;
    let unreadable = || repository.list_with_unreadable().unwrap().1;
    let [damaged, missing] = [0, 1].map(|number| {
        fixture.add_files(number..number + 1, 100);
        let snapshot = fixture.backup(None).unwrap();
        repository.label(&snapshot.id).unwrap();
        snapshot
    });
    assert_eq!(unreadable(), []);
    fixture.assert_restic_accepts();

    fixture.edit(&format!("snapshots/{}", damaged.id), |content| content[20] ^= 1);
    repository.storage.remove(&format!("snapshots/{}", missing.id)).unwrap();
    let missing = Unreadable::Missing(missing);
    assert_eq!(unreadable(), [Unreadable::Damaged(damaged.clone()), missing.clone()]);
    repository.forget(&[damaged.id]).unwrap();
    assert_eq!(unreadable(), [missing]);
    repository.prune().unwrap();
    assert_eq!(unreadable(), []);
}

#[test]
fn snapshot_that_lacks_a_pack_replaces_no_other() {
    let fixture = Fixture::new();
    let repository = &fixture.repository;
    let ids = [(0, 1_000), (1, 100_000)].map(|(number, bytes)| {
        fixture.add_files(number..number + 1, bytes);
        fixture.backup(None).unwrap().id
    });
    assert!(repository.can_replace(&ids[1], &ids[..1]).unwrap());
    repository.storage.remove(&fixture.pack(BlobType::Data)).unwrap();
    assert_eq!(Vec::from_iter(repository.damaged_among(&ids).unwrap()), ids[1..]);
    assert!(!repository.can_replace(&ids[1], &ids[..1]).unwrap());
    assert!(repository.can_replace(&ids[0], &ids[1..]).unwrap());
}

//! Comparison with rustic_core's archiver, which made the backups of earlier releases.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::repofile::{MasterKey, SnapshotFile};
use rustic_core::{BackupOptions, ReadSource, ReadSourceEntry, RusticResult};
use tempfile::TempDir;

use super::*;
use crate::directory::Directory;
use crate::lock::Access;
use crate::metadata::pin_directory;
use crate::storage::{CONFIG, Storage, hex};
use crate::walk::Source;
use crate::{BackupRequest, Repository, cipher};

const PATH: &str = "/shop/data";
const POLYNOMIAL: u64 = 0x003d_a335_8b4d_c173;

struct Input(Mutex<Option<Entries>>);

impl ReadSource for Input {
    type Open = Box<dyn Read + Send>;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Self::Open>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entries = self.0.lock().take().into_iter().flatten();
        Box::new(entries.map(|Item { path, node, open }| Ok(ReadSourceEntry { path, node, open })))
    }
}

/// Returns settings with chunks of `usual` bytes, within these limits.
fn config(polynomial: u64, [bytes_min, usual, bytes_max]: [usize; 3]) -> ConfigFile {
    let mut config = ConfigFile::new(2, Id::random().into(), polynomial);
    config.chunk_min_size = Some(bytes_min);
    config.chunk_size = Some(usual);
    config.chunk_max_size = Some(bytes_max);
    config
}

fn repository(home: &Path, config: &ConfigFile) -> Repository {
    let key = MasterKey::new();
    let storage = Arc::new(Directory(home.to_owned()));
    storage.write(CONFIG, cipher::encrypt(&key, config).unwrap()).unwrap();
    Repository::new(storage, key, hex(&config.id))
}

/// Stores the data of a backup with rustic_core, and returns its tree.
fn archive_with_rustic(repository: &Repository, volume: &Path) -> Id {
    let source = Source {
        root: Arc::new(pin_directory(volume).unwrap()),
        path: PATH.into(),
        report: Arc::default(),
    };
    let input = Input(Mutex::new(Some(Box::new(source.entries()))));
    let lock = repository.lock(Access::Shared).unwrap();
    let snapshot = repository.operate(Some(&lock), |opened, _| {
        let options = BackupOptions::default();
        let opened = opened.to_indexed_ids()?;
        Ok(opened.archive(&options, &input, SnapshotFile::default(), &[PATH.into()])?)
    });
    snapshot.unwrap().tree.into_inner()
}

fn back_up(repository: &Repository, volume: &Path, parent: Option<&SnapshotFile>) -> SnapshotFile {
    let request = BackupRequest {
        path: PATH.to_owned(),
        parent: parent.map(|parent| hex(&parent.id)),
        ..BackupRequest::default()
    };
    let id = repository.backup(volume, &request).unwrap().snapshot.id;
    repository.find(&id).unwrap()
}

#[test]
fn backup_adds_nothing_to_one_of_rustic_core() {
    let volume = TempDir::new().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    fs::create_dir_all(volume.path().join("a/empty")).unwrap();
    std::os::unix::fs::symlink("a", volume.path().join("link")).unwrap();
    for length in [0, 1, 4095, 4096, 4097, 4159, 4160, 4161, 262_143, 262_144, 1_500_000] {
        let mut content = vec![0; length];
        random.fill(&mut content);
        // A run of zeros ends chunks at their minimum, and one of another byte at their maximum.
        content[length / 8..length / 7].fill(0);
        content[length / 2..length / 3 * 2 + length % 3].fill(7);
        fs::write(volume.path().join(format!("a/{length}")), content).unwrap();
    }
    let mut fixed = config(POLYNOMIAL, [4096, 100_000, 1 << 20]);
    fixed.chunker = Some(rustic_core::repofile::Chunker::FixedSize);
    for config in [
        config(POLYNOMIAL, [4096, 4096, 9000]),
        config(0x0025_b468_838d_cb75, [4096, 32 << 10, 100_000]),
        config(POLYNOMIAL, [512 << 10, 1 << 20, 8 << 20]),
        fixed,
    ] {
        let home = TempDir::new().unwrap();
        let repository = repository(home.path(), &config);
        let tree = archive_with_rustic(&repository, volume.path());
        let snapshot = back_up(&repository, volume.path(), None);
        assert_eq!(snapshot.tree.into_inner(), tree, "{config:?}");
        assert_eq!(snapshot.summary.unwrap().data_added, 0);
    }
}

#[test]
fn only_new_and_changed_files_are_stored_in_either_version_of_the_format() {
    for version in [1, 2] {
        let home = TempDir::new().unwrap();
        let volume = TempDir::new().unwrap();
        let mut config = ConfigFile::new(version, Id::random().into(), POLYNOMIAL);
        config.datapack_size = Some(1);
        config.datapack_growfactor = Some(0);
        let repository = repository(home.path(), &config);
        let write = |name: &str, text: &str| fs::write(volume.path().join(name), text).unwrap();
        for name in ["changed", "deleted", "kept"] {
            write(name, name);
        }
        let first = back_up(&repository, volume.path(), None);
        assert_eq!(repository.pack_sizes().unwrap().len(), 4);
        write("changed", "other text");
        write("copy", "kept");
        fs::remove_file(volume.path().join("deleted")).unwrap();
        let second = back_up(&repository, volume.path(), Some(&first));
        assert_eq!(second.parent, Some(first.id));
        assert_eq!(repository.verify(&hex(&second.id)).unwrap().size_bytes, 18);
        let summary = second.summary.unwrap();
        let files = [summary.files_new, summary.files_changed, summary.files_unmodified];
        assert_eq!((files, summary.data_added_files), ([1, 1, 1], 10));
        let reader = repository.reader().unwrap();
        let mut blobs = reader.index.packs().flat_map(|pack| &pack.blobs);
        assert!(blobs.all(|blob| blob.uncompressed_length.is_some() == (version == 2)));
    }
}

#[test]
fn invalid_settings_for_chunks_are_refused() {
    for (polynomial, sizes) in [
        (0, [64, 64, 64]),
        (u64::MAX, [64, 64, 64]),
        (POLYNOMIAL, [0, 64, 64]),
        (POLYNOMIAL, [64, 100, 200]),
        (POLYNOMIAL, [64, 128, 100]),
        (POLYNOMIAL, [64, 128, usize::MAX]),
    ] {
        assert!(Chunker::new(&config(polynomial, sizes)).is_err(), "{sizes:?}");
    }
}

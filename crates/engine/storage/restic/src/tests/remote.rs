//! Tests with storage that counts requests and protects files, as a bucket does.

use std::ops::Range;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;

use super::*;
use crate::ReadData;
use crate::error::Result;

struct Remote {
    files: Arc<dyn Storage>,
    pack_reads: AtomicUsize,
    writes: AtomicUsize,
    /// Prefixes of the files that cannot be removed.
    protected: Mutex<Vec<&'static str>>,
}

impl Storage for Remote {
    fn location(&self) -> String {
        self.files.location()
    }

    fn is_empty(&self) -> Result<bool> {
        self.files.is_empty()
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        self.files.list(folder)
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        if name.starts_with("data/") {
            self.pack_reads.fetch_add(1, Ordering::Relaxed);
        }
        self.files.read(name, range)
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.files.write(name, content)
    }

    fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        self.files.write_if_absent(name, content)
    }

    fn remove(&self, name: &str) -> Result<()> {
        if self.protected.lock().iter().any(|prefix| name.starts_with(prefix)) {
            return Err(Error::DeletionRefused(name.to_owned()));
        }
        self.files.remove(name)
    }

    fn is_remote(&self) -> bool {
        true
    }
}

fn remote_fixture() -> (Fixture, Arc<Remote>) {
    let mut fixture = Fixture::new();
    let remote = Arc::new(Remote {
        files: fixture.repository.storage.clone(),
        pack_reads: AtomicUsize::new(0),
        writes: AtomicUsize::new(0),
        protected: Mutex::default(),
    });
    fixture.repository.storage = remote.clone();
    (fixture, remote)
}

#[test]
fn restore_reads_each_pack_once_also_beyond_path_max() {
    let (fixture, remote) = remote_fixture();
    fixture.add_files(0..12, 200_000);
    let name = "d".repeat(250);
    let descend = |root: &Path, is_created: bool| {
        let mut directory = metadata::pin_directory(root).unwrap();
        for _ in 0..17 {
            if is_created {
                fs::create_dir(metadata::path_of(&directory).join(&name)).unwrap();
            }
            directory = metadata::pin(&directory, OsStr::new(&name)).unwrap();
        }
        directory
    };
    let deepest = descend(&fixture.volume, true);
    fs::write(metadata::path_of(&deepest).join("file"), "deep").unwrap();
    let snapshot = fixture.backup(None).unwrap();
    let target = TempDir::new().unwrap();
    remote.pack_reads.store(0, Ordering::Relaxed);
    fixture.repository.restore(&snapshot.id, target.path()).unwrap();
    assert_eq!(remote.pack_reads.load(Ordering::Relaxed), 2);
    assert_same(&fixture.volume.join("file-11"), &target.path().join("file-11"));
    let deepest = descend(target.path(), false);
    assert_eq!(fs::read(metadata::path_of(&deepest).join("file")).unwrap(), b"deep");
}

#[test]
fn size_takes_a_lock_only_to_confirm_damage() {
    let (fixture, remote) = remote_fixture();
    fixture.add_files(0..1, 100);
    let id = fixture.backup(None).unwrap().id;
    remote.writes.store(0, Ordering::Relaxed);
    assert_eq!(fixture.repository.size(&id).unwrap().size_bytes, 100);
    assert_eq!(remote.writes.load(Ordering::Relaxed), 0);
    fs::remove_dir_all(fixture.home.path().join("repository/data")).unwrap();
    assert!(fixture.repository.size(&id).unwrap_err().is_damage());
    assert_eq!(remote.writes.load(Ordering::Relaxed), 1);
}

#[test]
fn refused_deletions_block_no_backup_and_are_not_hidden() {
    let (fixture, remote) = remote_fixture();
    let repository = &fixture.repository;
    fixture.add_files(0..1, 100);
    let first = fixture.backup(None).unwrap();
    fs::remove_file(fixture.volume.join("file-0")).unwrap();
    repository.forget(&[first.id]).unwrap();
    let packs = || remote.list("data").unwrap().len();
    for protected in [vec!["index/", "snapshots/"], vec![""]] {
        *remote.protected.lock() = protected;
        let snapshot = fixture.backup(None).unwrap();
        let before = packs();
        let forgotten = repository.forget(std::slice::from_ref(&snapshot.id));
        assert!(matches!(forgotten, Err(Error::DeletionRefused(_))));
        assert!(matches!(repository.prune(), Err(Error::DeletionRefused(_))));
        assert_eq!(packs(), before);
        fixture.assert_restores(&snapshot);
    }
    let stale = serde_json::json!({"time": "2020-01-01T00:00:00Z", "exclusive": true});
    let stale = cipher::encrypt(&repository.key, &stale).unwrap();
    remote.write(&format!("locks/{}", hex(&hash(&stale))), stale).unwrap();
    fixture.backup(None).unwrap();
    assert!(fixture.check(ReadData::All).is_intact());
}

//! Opening of a repository, and its list of snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use engenho_s3::Bucket;
use foundation::ordered::Order;
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::repofile::{ConfigFile, MasterKey, SnapshotFile};
use rustic_core::{Credentials, FileType, Id, OpenStatus};

use crate::backend::Backend;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::lock::{Access, Lock};
use crate::read_only::ReadOnly;
use crate::reader::Reader;
use crate::s3::S3;
use crate::storage::{CONFIG, Storage, file_name, hash, hex};
use crate::{cipher, create, index, parallel};

/// Default time to wait for a prune.
const LOCK_WAIT: Duration = Duration::from_secs(30);

pub(crate) type Opened = rustic_core::Repository<OpenStatus>;

/// The place of a repository.
#[derive(Debug)]
pub enum Location {
    /// A local or mounted directory.
    Directory(PathBuf),
    /// A folder of a bucket.
    S3(Bucket),
}

impl Location {
    fn storage(self) -> Result<Arc<dyn Storage>> {
        match self {
            Self::Directory(path) => {
                let root = std::path::absolute(&path).map_err(|error| Error::file("open", &path, error))?;
                Ok(Arc::new(Directory(root)))
            }
            Self::S3(bucket) => Ok(Arc::new(S3::new(bucket)?)),
        }
    }
}

/// One backup. The counts are zero if restic before 0.17 wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The start of the backup.
    pub time: Timestamp,
    pub host: String,
    pub paths: Vec<String>,
    /// In alphabetical order.
    pub tags: Vec<String>,
    /// Number of entries other than directories.
    pub files: u64,
    /// Sum of the files' lengths.
    pub size_bytes: u64,
    /// Growth of the repository.
    pub added_bytes: u64,
}

impl Snapshot {
    pub(crate) fn new(file: SnapshotFile) -> Self {
        let summary = file.summary.unwrap_or_default();
        Self {
            id: hex(&file.id),
            time: file.time.timestamp(),
            host: file.hostname,
            paths: file.paths.iter().cloned().collect(),
            tags: file.tags.iter().cloned().collect(),
            files: summary.total_files_processed,
            size_bytes: summary.total_bytes_processed,
            added_bytes: summary.data_added_packed,
        }
    }
}

/// An open repository. It holds a lock only during an operation.
pub struct Repository {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) key: MasterKey,
    id: String,
    pub(crate) lock_wait: Duration,
    /// The packs that were found damaged, until a repair.
    pub(crate) suspects: Arc<Mutex<BTreeSet<Id>>>,
}

impl Repository {
    /// Opens an existing repository.
    pub fn open(location: Location, passphrase: &str) -> Result<Self> {
        Self::unlock(location.storage()?, passphrase)
    }

    /// Opens an existing repository so that nothing is written to it, not even a lock. A prune that runs meanwhile can
    /// make a read fail.
    pub fn open_read_only(location: Location, passphrase: &str) -> Result<Self> {
        Self::unlock(Arc::new(ReadOnly(location.storage()?)), passphrase)
    }

    /// Opens a repository, and first creates it if the location is missing or empty.
    pub fn open_or_create(location: Location, passphrase: &str) -> Result<Self> {
        let storage = location.storage()?;
        create::create_if_absent(&storage, passphrase)?;
        Self::unlock(storage, passphrase)
    }

    pub(crate) fn new(storage: Arc<dyn Storage>, key: MasterKey, id: String) -> Self {
        Self {
            storage,
            key,
            id,
            lock_wait: LOCK_WAIT,
            suspects: Arc::default(),
        }
    }

    fn unlock(storage: Arc<dyn Storage>, passphrase: &str) -> Result<Self> {
        let location = storage.location();
        let backend = Backend::new(&storage, None);
        backend.prefetch_keys()?;
        match backend.repository()?.open(&Credentials::password(passphrase)) {
            Ok(opened) => Ok(Self::new(storage, opened.key(), hex(&opened.config().id))),
            Err(error) if backend.failure.get().is_some() => backend.outcome(Err(error.into())),
            Err(_) if !storage.exists(CONFIG)? || storage.list(FileType::Key.dirname())?.is_empty() => {
                Err(Error::NoRepository { location })
            }
            Err(error) if error.is_incorrect_password() => Err(Error::WrongPassphrase { location }),
            // rustic_core has no error code for this.
            Err(error) if error.display_log().contains("Config version") => Err(Error::UnknownVersion { location }),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the repository's identity: the 64 hexadecimal digits that `restic cat config` shows as `id`.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Fails unless the repository takes a write now.
    pub fn probe(&self) -> Result<()> {
        self.confirm_identity()?;
        match Lock::acquire(self.storage.clone(), self.key.clone(), Access::Shared, Duration::ZERO) {
            Ok(_) | Err(Error::Locked { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns true once the bucket has answered a deletion with a delete marker. It then has versioning or Object
    /// Lock, and a prune frees no space until a lifecycle rule removes the old versions.
    pub fn keeps_deleted_data(&self) -> bool {
        self.storage.keeps_versions()
    }

    /// Sets how long operations wait for an exclusive lock, such as that of a prune, to be released.
    #[must_use]
    pub fn with_lock_wait(self, lock_wait: Duration) -> Self {
        Self { lock_wait, ..self }
    }

    /// Returns all snapshots, oldest first. A damaged one is logged and left out.
    pub fn list(&self) -> Result<Vec<Snapshot>> {
        self.list_reporting(|error| tracing::warn!(%error, "failed to read volume backup"))
    }

    /// As [`Self::list`], but passes the error of each damaged snapshot to `report`.
    pub fn list_reporting(&self, mut report: impl FnMut(Error)) -> Result<Vec<Snapshot>> {
        let files = self.read_snapshots()?;
        // A repository that has vanished is not an empty one.
        self.confirm_identity()?;
        let mut snapshots = Vec::new();
        for (_, file) in files {
            match file {
                Ok(file) => snapshots.push(Snapshot::new(file)),
                Err(error) => report(error),
            }
        }
        snapshots.order_by(|a, b| (a.time, &a.id).cmp(&(b.time, &b.id)));
        Ok(snapshots)
    }

    /// Fails unless the location still holds this repository.
    pub(crate) fn confirm_identity(&self) -> Result<()> {
        self.config().map(drop)
    }

    /// Reads the configuration, and fails unless it is that of this repository.
    pub(crate) fn config(&self) -> Result<ConfigFile> {
        let config = self.storage.read(CONFIG, None)?.ok_or_else(|| Error::NoRepository {
            location: self.storage.location(),
        })?;
        match cipher::decrypt::<ConfigFile>(&self.key, &config) {
            Some(config) if hex(&config.id) == self.id => Ok(config),
            _ => Err(Error::Format(format!("{CONFIG} is damaged, or was replaced"))),
        }
    }

    /// Returns every snapshot, or the error of a damaged one.
    pub(crate) fn read_snapshots(&self) -> Result<Vec<(Id, Result<SnapshotFile>)>> {
        let listed = self.storage.list(FileType::Snapshot.dirname())?;
        let files = parallel::map(&listed, parallel::REQUESTS_MAX, |(id, _)| {
            match self.read_snapshot(*id) {
                // It was forgotten meanwhile.
                Err(Error::NoSnapshot { .. }) => Ok(None),
                file @ (Ok(_) | Err(Error::Format(_))) => Ok(Some((*id, file))),
                Err(error) => Err(error),
            }
        })?;
        Ok(files.into_iter().flatten().collect())
    }

    /// Returns the only snapshot whose ID begins with `prefix`.
    pub(crate) fn find(&self, prefix: &str) -> Result<SnapshotFile> {
        if let Ok(id) = prefix.parse::<Id>() {
            return self.read_snapshot(id);
        }
        let mut found = self.storage.list(FileType::Snapshot.dirname())?;
        found.retain(|(id, _)| hex(id).starts_with(prefix));
        match found.as_slice() {
            [(id, _)] if !prefix.is_empty() => self.read_snapshot(*id),
            _ => Err(Error::NoSnapshot { id: prefix.to_owned() }),
        }
    }

    pub(crate) fn read_snapshot(&self, id: Id) -> Result<SnapshotFile> {
        let name = file_name(FileType::Snapshot, &id);
        let content = self
            .storage
            .read_verified(&name, &id)?
            .ok_or_else(|| Error::NoSnapshot { id: hex(&id) })?;
        let mut file = cipher::decrypt::<SnapshotFile>(&self.key, &content)
            .filter(|_| self.storage.has_id(&content, &id))
            .ok_or_else(|| Error::Format(format!("{name} is damaged")))?;
        file.id = id.into();
        Ok(file)
    }

    pub(crate) fn pack_sizes(&self) -> Result<BTreeMap<Id, u64>> {
        Ok(BTreeMap::from_iter(self.storage.list(FileType::Pack.dirname())?))
    }

    /// Loads the index.
    pub(crate) fn reader(&self) -> Result<Reader> {
        let mut reader = Reader::new(&self.storage, &self.key);
        reader.index.update(&*self.storage, &self.key)?;
        Ok(reader)
    }

    /// Runs `work`, and remembers the damaged packs that it comes across.
    pub(crate) fn with_reader<T>(&self, work: impl FnOnce(&Reader) -> Result<T>) -> Result<T> {
        self.using(&self.reader()?, work)
    }

    fn using<T>(&self, reader: &Reader, work: impl FnOnce(&Reader) -> Result<T>) -> Result<T> {
        let result = work(reader);
        self.suspects.lock().extend(reader.damaged_packs());
        result
    }

    fn snapshot_and_reader(&self, id: &str) -> Result<(SnapshotFile, Reader)> {
        parallel::join(|| self.find(id), || self.reader())
    }

    /// Runs `work` on the snapshot whose ID begins with `id`, under a lock if possible. The index is loaded while the
    /// lock is taken, and then brought up to date.
    pub(crate) fn with_snapshot<T>(
        &self,
        id: &str,
        work: impl FnOnce(&Reader, &SnapshotFile) -> Result<T>,
    ) -> Result<T> {
        let (lock, (snapshot, mut reader)) =
            parallel::join(|| self.lock_if_possible(), || self.snapshot_and_reader(id))?;
        if !self.storage.is_read_only() {
            reader.index.update(&*self.storage, &self.key)?;
        }
        let result = self.using(&reader, |reader| work(reader, &snapshot));
        drop(lock);
        result
    }

    /// As [`Self::with_snapshot`], for short work that can be repeated. It takes the lock only to tell damage from the
    /// effect of a prune.
    pub(crate) fn peek_at_snapshot<T>(
        &self,
        id: &str,
        work: impl Fn(&Reader, &SnapshotFile) -> Result<T>,
    ) -> Result<T> {
        let (snapshot, reader) = self.snapshot_and_reader(id)?;
        match work(&reader, &snapshot) {
            Err(error) if error.is_damage() => self.with_snapshot(id, work),
            result => result,
        }
    }

    /// Returns a handle whose requests stop waiting for the storage once `is_cancelled` is set.
    pub(crate) fn cancellable(&self, is_cancelled: &Arc<AtomicBool>) -> Self {
        let storage = self.storage.cancellable(is_cancelled);
        Self {
            storage: storage.unwrap_or_else(|| self.storage.clone()),
            key: self.key.clone(),
            id: self.id.clone(),
            lock_wait: self.lock_wait,
            suspects: self.suspects.clone(),
        }
    }

    pub(crate) fn lock(&self, access: Access) -> Result<Lock> {
        Lock::acquire(self.storage.clone(), self.key.clone(), access, self.lock_wait)
    }

    /// Takes the exclusive lock, and checks that index files can be removed. Where they cannot, every attempt to
    /// rewrite the index would add a copy of it.
    pub(crate) fn lock_for_rewrite(&self, wait: Duration) -> Result<Lock> {
        // A directory whose disk is not mounted has no packs either.
        self.confirm_identity()?;
        let lock = Lock::acquire(self.storage.clone(), self.key.clone(), Access::Exclusive, wait)?;
        if self.storage.is_remote() {
            let empty = index::encode(&self.key, &[], None)?;
            let name = file_name(FileType::Index, &hash(&empty));
            self.storage.write(&name, empty)?;
            self.storage.remove(&name)?;
        }
        Ok(lock)
    }

    /// Takes a shared lock, unless the storage is read-only or full.
    pub(crate) fn lock_unless_read_only(&self) -> Result<Option<Lock>> {
        if self.storage.is_read_only() {
            return Ok(None);
        }
        match self.lock(Access::Shared) {
            Err(error @ Error::Storage(_)) => {
                tracing::warn!(%error, "failed to lock backup repository; continuing without a lock");
                Ok(None)
            }
            lock => lock.map(Some),
        }
    }

    /// Takes a shared lock for an operation that is safe without one. It must work on read-only or full storage, and
    /// after a machine was lost during a prune.
    pub(crate) fn lock_if_possible(&self) -> Result<Option<Lock>> {
        match self.lock_unless_read_only() {
            Err(error @ (Error::DamagedLock { .. } | Error::Locked { .. })) => {
                tracing::warn!(%error, "failed to lock backup repository; continuing without a lock");
                Ok(None)
            }
            lock => lock,
        }
    }

    /// Runs `work` on a fresh view of the repository. Fails if the storage did, even if `work` has not noticed.
    pub(crate) fn operate<T>(
        &self,
        lock: Option<&Lock>,
        work: impl FnOnce(Opened, &Backend) -> Result<T>,
    ) -> Result<T> {
        let backend = Backend::new(&self.storage, lock);
        let opened = backend.repository()?.open(&Credentials::Masterkey(self.key.clone()));
        backend.outcome(opened.map_err(Error::from).and_then(|opened| work(opened, &backend)))
    }
}

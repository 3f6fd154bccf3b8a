//! Opening of a repository, and its list of snapshots.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_s3::Bucket;
use foundation::ordered::Order;
use jiff::Timestamp;
use rustic_core::repofile::{MasterKey, SnapshotFile};
use rustic_core::{Credentials, FileType, Id, IndexedFullStatus, OpenStatus};

use crate::backend::Backend;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::lock::{Access, Lock};
use crate::s3::S3;
use crate::storage::{CONFIG, Storage, file_name, hex};
use crate::{cipher, create};

/// Default time to wait for a prune.
const LOCK_WAIT: Duration = Duration::from_secs(30);

pub(crate) type Opened = rustic_core::Repository<OpenStatus>;
pub(crate) type Indexed = rustic_core::Repository<IndexedFullStatus>;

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
    lock_wait: Duration,
}

impl Repository {
    /// Opens an existing repository.
    pub fn open(location: Location, passphrase: &str) -> Result<Self> {
        Self::unlock(location.storage()?, passphrase)
    }

    /// Opens a repository, and first creates it if the location is missing or empty.
    pub fn open_or_create(location: Location, passphrase: &str) -> Result<Self> {
        let storage = location.storage()?;
        create::create_if_absent(&storage, passphrase)?;
        Self::unlock(storage, passphrase)
    }

    fn unlock(storage: Arc<dyn Storage>, passphrase: &str) -> Result<Self> {
        let location = storage.location();
        if !storage.exists(CONFIG)? || storage.list(FileType::Key.dirname())?.is_empty() {
            return Err(Error::NoRepository { location });
        }
        let backend = Backend::new(&storage, None);
        match backend.repository()?.open(&Credentials::password(passphrase)) {
            Ok(opened) => Ok(Self {
                storage,
                key: opened.key(),
                lock_wait: LOCK_WAIT,
            }),
            Err(error) if error.is_incorrect_password() => Err(Error::WrongPassphrase { location }),
            // rustic_core has no error code for this.
            Err(error) if error.display_log().contains("Config version") => Err(Error::UnknownVersion { location }),
            Err(error) => backend.outcome(Err(error.into())),
        }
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
    pub fn list_reporting(&self, report: impl FnMut(Error)) -> Result<Vec<Snapshot>> {
        let files = match self.operate(None, |opened, _| Ok(opened.get_all_snapshots()?)) {
            // A snapshot is damaged, or was forgotten meanwhile.
            Err(Error::Format(_)) => self.list_readable(report)?,
            files => files?,
        };
        let mut snapshots = Vec::from_iter(files.into_iter().map(Snapshot::new));
        snapshots.order_by(|a, b| (a.time, &a.id).cmp(&(b.time, &b.id)));
        Ok(snapshots)
    }

    fn list_readable(&self, mut report: impl FnMut(Error)) -> Result<Vec<SnapshotFile>> {
        // A repository that has vanished is not an empty one.
        self.operate(None, |_, _| Ok(()))?;
        let mut files = Vec::new();
        for (id, _) in self.storage.list(FileType::Snapshot.dirname())? {
            match self.read_snapshot(id) {
                Err(Error::NoSnapshot { .. }) => {}
                Err(error @ Error::Format(_)) => report(error),
                file => files.push(file?),
            }
        }
        Ok(files)
    }

    pub(crate) fn read_snapshot(&self, id: Id) -> Result<SnapshotFile> {
        let name = file_name(FileType::Snapshot, &id);
        let content = self
            .storage
            .read(&name, None)?
            .ok_or_else(|| Error::NoSnapshot { id: hex(&id) })?;
        let mut file = cipher::decrypt::<SnapshotFile>(&self.key, &content)
            .ok_or_else(|| Error::Format(format!("{name} is damaged")))?;
        file.id = id.into();
        Ok(file)
    }

    pub(crate) fn lock(&self, access: Access) -> Result<Lock> {
        let wait = match access {
            Access::Shared => self.lock_wait,
            Access::Exclusive => Duration::ZERO,
        };
        Lock::acquire(self.storage.clone(), self.key.clone(), access, wait)
    }

    /// Takes a shared lock for an operation that is safe without one. It must work on read-only or full storage, and
    /// after a machine was lost during a prune.
    pub(crate) fn lock_if_possible(&self) -> Result<Option<Lock>> {
        match self.lock(Access::Shared) {
            Err(error @ (Error::Storage(_) | Error::DamagedLock { .. } | Error::Locked { .. })) => {
                tracing::warn!(%error, "failed to lock backup repository; continuing without a lock");
                Ok(None)
            }
            lock => lock.map(Some),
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

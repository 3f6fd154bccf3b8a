//! rustic_core's view of the storage during one operation.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
    WriteBackend,
};

use crate::error::{Error, Failure, Result};
use crate::lock::{Lease, Lock};
use crate::parallel;
use crate::storage::{CONFIG, Storage, file_name};
use crate::uploads::Uploads;
use crate::windows::Windows;

/// Reads up to this size go through the cache of windows.
const SMALL_BLOB_BYTES_MAX: usize = 128 << 10;

pub(crate) struct Backend {
    storage: Arc<dyn Storage>,
    lease: Option<Arc<Lease>>,
    pub failure: Failure,
    /// Packs that are not removed.
    pub protected: Mutex<BTreeSet<Id>>,
    /// Keys and configurations. Writing one commits an operation, which is left to the caller.
    withheld: Mutex<Vec<(FileType, Bytes)>>,
    config: OnceLock<Bytes>,
    keys: OnceLock<Vec<(Id, u64)>>,
    windows: Arc<Windows>,
    /// rustic_core itself writes one pack at a time.
    uploads: Uploads,
}

impl Backend {
    pub(crate) fn new(storage: &Arc<dyn Storage>, lock: Option<&Lock>) -> Arc<Self> {
        let failure = Failure::default();
        Arc::new(Self {
            storage: storage.clone(),
            lease: lock.map(|lock| lock.lease.clone()),
            uploads: Uploads::new(storage, &failure),
            failure,
            protected: Mutex::default(),
            withheld: Mutex::default(),
            config: OnceLock::new(),
            keys: OnceLock::new(),
            windows: Windows::new(storage),
        })
    }

    pub(crate) fn repository(self: &Arc<Self>) -> Result<rustic_core::Repository<()>> {
        let backend: Arc<Self> = self.clone();
        let options = RepositoryOptions::default().no_cache(true);
        Ok(rustic_core::Repository::new(
            &options,
            &RepositoryBackends::new(backend, None),
        )?)
    }

    /// Reads the configuration and lists the keys, which rustic_core would do one after the other.
    pub(crate) fn prefetch_keys(&self) -> Result<()> {
        let keys = || Ok(self.storage.list(FileType::Key.dirname()).ok());
        // Without a configuration, the keys do not matter. Otherwise rustic_core repeats a failed listing.
        if let (Some(config), keys) = parallel::join(|| self.storage.read(CONFIG, None), keys)? {
            self.config.get_or_init(|| config);
            if let Some(keys) = keys {
                self.keys.get_or_init(|| keys);
            }
        }
        Ok(())
    }

    /// Returns the last file of this kind that rustic_core wanted to write.
    pub(crate) fn withheld(&self, kind: FileType) -> Result<Bytes> {
        let files = self.withheld.lock();
        let found = files.iter().rfind(|file| file.0 == kind);
        found
            .map(|file| file.1.clone())
            .ok_or_else(|| Error::Format(format!("no {kind} file was produced")))
    }

    /// Waits for the uploads. Returns the operation's first failure if it had one, and otherwise `result`.
    pub(crate) fn outcome<T>(&self, result: Result<T>) -> Result<T> {
        self.uploads.finish().and(result)
    }

    fn record<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| RusticError::new(ErrorKind::Backend, self.failure.get_or_init(|| error).to_string()))
    }

    /// Returns the lease for a change. Nothing is changed before all packs are stored, or after a failure.
    fn lease_for_change(&self) -> Result<&Lease> {
        self.outcome(self.lease.as_deref().ok_or(Error::LockLost))
    }

    fn read(&self, kind: FileType, id: &Id, range: Option<Range<usize>>) -> RusticResult<Bytes> {
        let name = file_name(kind, id);
        let content = self.record(self.storage.read(&name, range))?;
        // This is not recorded, because the parent of a backup may be forgotten at any time.
        content.ok_or_else(|| RusticError::new(ErrorKind::Backend, format!("{name} is missing")))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.storage.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let files = match (kind, self.config.get(), self.keys.get()) {
            (FileType::Config, Some(config), _) => vec![(Id::default(), config.len() as u64)],
            (FileType::Config, None, _) => {
                let config = self.record(self.storage.read(CONFIG, None))?;
                let config = config.map(|config| self.config.get_or_init(|| config));
                Vec::from_iter(config.map(|config| (Id::default(), config.len() as u64)))
            }
            (FileType::Key, _, Some(keys)) => keys.clone(),
            _ => self.record(self.storage.list(kind.dirname()))?,
        };
        Ok(files
            .into_iter()
            .map(|(id, bytes)| (id, u32::try_from(bytes).unwrap_or(u32::MAX)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let known = self.config.get().filter(|_| kind == FileType::Config).cloned();
        known.map_or_else(|| self.read(kind, id, None), Ok)
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let range = offset as usize..offset as usize + length as usize;
        let part = if kind == FileType::Pack && range.len() <= SMALL_BLOB_BYTES_MAX {
            self.record(self.windows.read(*id, range))?.into()
        } else {
            self.read(kind, id, Some(range))?
        };
        if part.len() != length as usize {
            let name = file_name(kind, id);
            return self.record(Err(Error::Format(format!("{name} is missing or truncated"))));
        }
        Ok(part)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        file_name(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let mut whole = Vec::<u8>::with_capacity(content.size());
        for part in content.into_vec() {
            whole.extend_from_slice(&part);
        }
        if !matches!(kind, FileType::Pack | FileType::Index) {
            self.withheld.lock().push((kind, whole.into()));
            return Ok(());
        }
        if kind == FileType::Pack {
            return self.record(self.uploads.start(file_name(kind, id), whole.into()));
        }
        self.record(self.lease_for_change().and_then(Lease::check))?;
        self.record(self.storage.write(&file_name(kind, id), whole.into()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        if self.protected.lock().contains(id) {
            return Ok(());
        }
        let name = file_name(kind, id);
        self.record(self.lease_for_change().and_then(|lease| lease.remove(&name)))
    }
}

//! rustic_core's view of the storage during one operation.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
    WriteBackend,
};

use crate::error::{Error, Failure, Result};
use crate::lock::{Lease, Lock};
use crate::storage::{CONFIG, Storage, file_name};

/// Small blobs are read in windows of this size, because their neighbours are usually needed next.
const WINDOW_BYTES: usize = 1 << 20;
const WINDOWS_MAX: usize = 16;
const SMALL_BLOB_BYTES_MAX: usize = 128 << 10;

pub(crate) struct Backend {
    storage: Arc<dyn Storage>,
    lease: Option<Arc<Lease>>,
    pub failure: Failure,
    /// Packs that are not removed.
    pub protected: Mutex<BTreeSet<Id>>,
    /// Snapshots, keys and configurations. Writing one commits an operation, which is left to the caller.
    withheld: Mutex<Vec<(FileType, Bytes)>>,
    /// Recently read parts of packs, with their offsets.
    windows: Mutex<VecDeque<(Id, usize, Bytes)>>,
}

impl Backend {
    pub fn new(storage: &Arc<dyn Storage>, lock: Option<&Lock>) -> Arc<Self> {
        Arc::new(Self {
            storage: storage.clone(),
            lease: lock.map(|lock| lock.lease.clone()),
            failure: Failure::default(),
            protected: Mutex::default(),
            withheld: Mutex::default(),
            windows: Mutex::default(),
        })
    }

    pub fn repository(self: &Arc<Self>) -> Result<rustic_core::Repository<()>> {
        let backend: Arc<Self> = self.clone();
        let options = RepositoryOptions::default().no_cache(true);
        Ok(rustic_core::Repository::new(
            &options,
            &RepositoryBackends::new(backend, None),
        )?)
    }

    /// Returns the last file of this kind that rustic_core wanted to write.
    pub fn withheld(&self, kind: FileType) -> Result<Bytes> {
        let files = self.withheld.lock();
        let found = files.iter().rfind(|file| file.0 == kind);
        found
            .map(|file| file.1.clone())
            .ok_or_else(|| Error::Format(format!("no {kind} file was produced")))
    }

    /// Returns the operation's first failure if it had one, and otherwise `result`.
    pub fn outcome<T>(&self, result: Result<T>) -> Result<T> {
        self.failure.get().cloned().map_or(result, Err)
    }

    fn record<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| RusticError::new(ErrorKind::Backend, self.failure.get_or_init(|| error).to_string()))
    }

    /// Nothing is changed after a failure, or after the loss of the lock.
    fn check_writable(&self) -> RusticResult<()> {
        self.record(self.outcome(self.lease.as_deref().map_or(Ok(()), Lease::check)))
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
        let files = if kind == FileType::Config {
            let config = self.record(self.storage.read(CONFIG, None))?;
            Vec::from_iter(config.map(|config| (Id::default(), config.len() as u64)))
        } else {
            self.record(self.storage.list(kind.dirname()))?
        };
        Ok(files
            .into_iter()
            .map(|(id, bytes)| (id, u32::try_from(bytes).unwrap_or(u32::MAX)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.read(kind, id, None)
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let (start, end) = (offset as usize, offset as usize + length as usize);
        let cut = |from: usize, bytes: &Bytes| {
            (from <= start && end - from <= bytes.len()).then(|| bytes.slice(start - from..end - from))
        };
        let cached = self
            .windows
            .lock()
            .iter()
            .filter(|window| window.0 == *id)
            .find_map(|window| cut(window.1, &window.2));
        let part = if cached.is_some() {
            cached
        } else if end - start > SMALL_BLOB_BYTES_MAX {
            cut(start, &self.read(kind, id, Some(start..end))?)
        } else {
            let from = start - start % WINDOW_BYTES;
            let window = self.read(kind, id, Some(from..end.next_multiple_of(WINDOW_BYTES)))?;
            let mut windows = self.windows.lock();
            windows.push_front((*id, from, window.clone()));
            windows.truncate(WINDOWS_MAX);
            cut(from, &window)
        };
        self.record(part.ok_or_else(|| Error::Format(format!("{} is truncated", file_name(kind, id)))))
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
        self.check_writable()?;
        self.record(self.storage.write(&file_name(kind, id), whole.into()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        if self.protected.lock().contains(id) {
            return Ok(());
        }
        self.check_writable()?;
        self.record(self.storage.remove(&file_name(kind, id)))
    }
}

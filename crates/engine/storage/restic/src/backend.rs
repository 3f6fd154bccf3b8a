//! rustic_core's view of the storage during one operation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use foundation::task::Thread;
use parking_lot::Mutex;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
    WriteBackend,
};

use crate::error::{Error, Failure, Result};
use crate::lock::{Lease, Lock};
use crate::storage::{CONFIG, Storage, file_name};
use crate::windows::Windows;

/// Reads up to this size go through the cache of windows.
const SMALL_BLOB_BYTES_MAX: usize = 128 << 10;

/// Limits of the packs that are being uploaded. A single pack may be larger.
const UPLOADS_MAX: usize = 6;
const UPLOAD_BYTES_MAX: usize = 96 << 20;

pub(crate) struct Backend {
    storage: Arc<dyn Storage>,
    lease: Option<Arc<Lease>>,
    pub failure: Failure,
    /// Packs that are not removed.
    pub protected: Mutex<BTreeSet<Id>>,
    /// Index files that rustic_core gets in place of the stored ones. It can read each once.
    pub index: Mutex<Option<BTreeMap<Id, Bytes>>>,
    /// A snapshot that rustic_core can read although it is not stored.
    pub draft: OnceLock<(Id, Bytes)>,
    /// The bytes that packs may still take.
    pub room: OnceLock<Arc<AtomicU64>>,
    /// Snapshots, keys and configurations. Writing one commits an operation, which is left to the caller.
    withheld: Mutex<Vec<(FileType, Bytes)>>,
    config: OnceLock<Bytes>,
    windows: Arc<Windows>,
    /// The uploads of packs, oldest first, with their sizes. rustic_core itself writes one pack at a time.
    uploads: Mutex<VecDeque<(JoinHandle<()>, usize)>>,
}

impl Backend {
    pub(crate) fn new(storage: &Arc<dyn Storage>, lock: Option<&Lock>, windows: Arc<Windows>) -> Arc<Self> {
        Arc::new(Self {
            storage: storage.clone(),
            lease: lock.map(|lock| lock.lease.clone()),
            failure: Failure::default(),
            protected: Mutex::default(),
            withheld: Mutex::default(),
            index: Mutex::default(),
            draft: OnceLock::new(),
            room: OnceLock::new(),
            config: OnceLock::new(),
            windows,
            uploads: Mutex::default(),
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
        let mut uploads = self.uploads.lock();
        while self.finish_oldest(&mut uploads) {}
        self.failure.get().cloned().map_or(result, Err)
    }

    /// Returns false if there is no upload.
    fn finish_oldest(&self, uploads: &mut VecDeque<(JoinHandle<()>, usize)>) -> bool {
        let Some((upload, _)) = uploads.pop_front() else {
            return false;
        };
        if upload.join().is_err() {
            self.failure
                .get_or_init(|| Error::system("upload a pack", "the thread panicked"));
        }
        true
    }

    /// Starts to write a pack. That is harmless even without the lock, until an index file names it.
    fn upload(&self, name: String, content: Bytes) -> Result<()> {
        let bytes = content.len();
        if let Some(room) = self.room.get() {
            let take = |left: u64| left.checked_sub(bytes as u64);
            room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .map_err(|_| Error::OverLimit)?;
        }
        let mut uploads = self.uploads.lock();
        while (uploads.len() >= UPLOADS_MAX
            || uploads.iter().map(|upload| upload.1).sum::<usize>() + bytes > UPLOAD_BYTES_MAX)
            && self.finish_oldest(&mut uploads)
        {}
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        let storage = self.storage.clone();
        let failure = self.failure.clone();
        let upload = Thread::isolated("pack upload").spawn(move || {
            if let Err(error) = storage.write(&name, content) {
                failure.get_or_init(|| error);
            }
        });
        uploads.push_back((upload.map_err(|error| Error::system("start a thread", error))?, bytes));
        Ok(())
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
        let files = if kind == FileType::Config {
            let config = self.record(self.storage.read(CONFIG, None))?;
            let config = config.map(|config| self.config.get_or_init(|| config));
            Vec::from_iter(config.map(|config| (Id::default(), config.len() as u64)))
        } else if kind == FileType::Index
            && let Some(files) = &*self.index.lock()
        {
            Vec::from_iter(files.iter().map(|(id, content)| (*id, content.len() as u64)))
        } else {
            self.record(self.storage.list(kind.dirname()))?
        };
        Ok(files
            .into_iter()
            .map(|(id, bytes)| (id, u32::try_from(bytes).unwrap_or(u32::MAX)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let known = match kind {
            FileType::Config => self.config.get().cloned(),
            FileType::Index => self.index.lock().as_mut().and_then(|files| files.remove(id)),
            FileType::Snapshot => self
                .draft
                .get()
                .filter(|draft| draft.0 == *id)
                .map(|draft| draft.1.clone()),
            _ => None,
        };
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
            return self.record(self.upload(file_name(kind, id), whole.into()));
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

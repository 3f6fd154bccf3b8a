//! Storage of a repository in an S3 bucket.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engenho_s3::{Bucket, Deletion};
use foundation::task::ThreadPool;
use rustic_core::{FileType, Id};

use crate::error::{Error, Result};
use crate::parallel;
use crate::storage::{Storage, bytes_max};

const OBJECTS_MAX: usize = 5_000_000;

/// Time for competing writes to arrive at a server without conditional writes, so that all writers read the same one.
const SETTLE: Duration = Duration::from_secs(3);

/// Number of packs beyond which their listing is divided, because the pages of one listing come one at a time.
const PAGE_OBJECTS: usize = 999;

/// Time that each request still gets after a cancellation, so that the lock is removed if the server answers.
const CANCEL_GRACE: Duration = Duration::from_secs(3);
const CANCEL_POLL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(crate) struct S3 {
    bucket: Arc<Bucket>,
    pool: Arc<ThreadPool>,
    keeps_versions: Arc<AtomicBool>,
    is_cancelled: Arc<AtomicBool>,
}

impl S3 {
    pub(crate) fn new(bucket: Bucket) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        let pool = ThreadPool::new(runtime.map_err(|error| Error::system("start the S3 client", error))?);
        Ok(Self {
            bucket: Arc::new(bucket),
            pool: Arc::new(pool),
            keeps_versions: Arc::default(),
            is_cancelled: Arc::default(),
        })
    }

    fn run<T, E: Display>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T> {
        let cancelled = async {
            while !self.is_cancelled.load(Ordering::Relaxed) {
                tokio::time::sleep(CANCEL_POLL).await;
            }
            tokio::time::sleep(CANCEL_GRACE).await;
        };
        let request = Box::pin(request);
        self.pool.handle().block_on(async {
            tokio::select! {
                result = request => result.map_err(|error| Error::Storage(format!("{error:#}"))),
                () = cancelled => Err(Error::Cancelled),
            }
        })
    }

    fn list_packs(&self, prefix: &str) -> Result<Vec<(String, u64)>> {
        let first = self.run(self.bucket.list(prefix, PAGE_OBJECTS))?;
        if first.len() <= PAGE_OBJECTS {
            return Ok(first);
        }
        let prefixes = Vec::from_iter((0..16).map(|digit| format!("{prefix}{digit:x}")));
        let share = OBJECTS_MAX / prefixes.len();
        let parts = parallel::map(&prefixes, parallel::REQUESTS_MAX, |prefix| self.list_all(prefix, share))?;
        Ok(parts.into_iter().flatten().collect())
    }

    fn list_all(&self, prefix: &str, objects_max: usize) -> Result<Vec<(String, u64)>> {
        let objects = self.run(self.bucket.list(prefix, objects_max))?;
        if objects.len() > objects_max {
            return Err(Error::Storage(format!(
                "{} has too many objects: use a new repository",
                self.location()
            )));
        }
        Ok(objects)
    }
}

impl Storage for S3 {
    fn location(&self) -> String {
        self.bucket.url("")
    }

    fn is_empty(&self) -> Result<bool> {
        Ok(self.run(self.bucket.list("", 0))?.is_empty())
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        let prefix = format!("{folder}/");
        let objects = if folder == FileType::Pack.dirname() {
            self.list_packs(&prefix)?
        } else {
            self.list_all(&prefix, OBJECTS_MAX)?
        };
        Ok(objects
            .into_iter()
            .filter_map(|(name, bytes)| Some((name.rsplit_once('/')?.1.parse::<Id>().ok()?, bytes)))
            .collect())
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        self.run(self.bucket.read_at_most(name, range, bytes_max(name)))
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        self.run(self.bucket.write(name, content))
    }

    fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        if !self.exists(name)? {
            self.run(self.bucket.write_if_absent(name, content))?;
        }
        std::thread::sleep(SETTLE);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.remove_within(name, Duration::MAX)
    }

    fn remove_within(&self, name: &str, timeout: Duration) -> Result<()> {
        let request = async {
            match tokio::time::timeout(timeout, self.bucket.try_delete(name)).await {
                Ok(deletion) => deletion.map_err(|error| format!("{error:#}")),
                Err(_) => Err(format!(
                    "failed to delete {} in time: try again later",
                    self.bucket.url(name)
                )),
            }
        };
        match self.run(request)? {
            Deletion::Refused(error) => return Err(Error::DeletionRefused(error.to_string())),
            Deletion::Marked => self.keeps_versions.store(true, Ordering::Relaxed),
            _ => {}
        }
        Ok(())
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    fn cancellable(&self, is_cancelled: &Arc<AtomicBool>) -> Option<Arc<dyn Storage>> {
        Some(Arc::new(Self {
            is_cancelled: is_cancelled.clone(),
            ..self.clone()
        }))
    }
}

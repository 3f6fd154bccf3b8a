//! Storage of a repository in an S3 bucket.

use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use engenho_s3::Bucket;
use foundation::task::ThreadPool;
use rustic_core::Id;

use crate::error::{Error, Result};
use crate::storage::{Storage, bytes_max};

const OBJECTS_MAX: usize = 5_000_000;

/// Time for competing writes to arrive at a server without conditional writes, so that all writers read the same one.
const SETTLE: Duration = Duration::from_secs(3);

pub(crate) struct S3 {
    bucket: Bucket,
    pool: ThreadPool,
}

impl S3 {
    pub fn new(bucket: Bucket) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let pool = ThreadPool::new(runtime.map_err(|error| Error::system("start the S3 client", error))?);
        Ok(Self { bucket, pool })
    }

    fn run<T, E: Display>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T> {
        self.pool
            .handle()
            .block_on(request)
            .map_err(|error| Error::Storage(format!("{error:#}")))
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
        let objects = self.run(self.bucket.list(&format!("{folder}/"), OBJECTS_MAX))?;
        if objects.len() > OBJECTS_MAX {
            return Err(Error::Storage(format!(
                "{} has too many objects: use a new repository",
                self.location()
            )));
        }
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
        self.run(self.bucket.delete(name))
    }
}

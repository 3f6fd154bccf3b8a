//! S3 storage of snapshots.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use engenho_admin::snapshot::{EXTENSION, SnapshotFile};
pub use engenho_s3::{Bucket, Server, split_url};
use engenho_s3::{Existing, Overwrite};
use futures_util::future::BoxFuture;
use revoada_core::ClusterId;
use tokio::io::AsyncWriteExt;

use super::envelope::{self, HEAD_BYTES};
use super::{Passphrases, target};

/// Length of the beginning of an object that is read for its manifest.
const MANIFEST_BYTES_MAX: usize = 2 << 20;

/// The snapshots in one folder (key prefix) of a bucket.
#[derive(Debug)]
pub struct S3(Bucket);

impl S3 {
    /// Creates a client for `s3://BUCKET[/FOLDER]`, with credentials from the environment. Sends no request.
    pub fn new(url: &str, server: &Server) -> Result<Self> {
        Bucket::new(url, server).map(Self)
    }

    /// Returns the URL of `name` in the folder.
    pub fn url(&self, name: &str) -> String {
        self.0.url(name)
    }

    /// Returns the snapshots whose names begin with `prefix`, oldest first.
    pub fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<SnapshotFile>>> {
        Box::pin(async move {
            let objects = self.0.list_files(prefix, EXTENSION).await?;
            let files = objects.into_iter().map(|object| SnapshotFile {
                path: object.url,
                created_ms: object.modified_ms,
                bytes: object.bytes,
            });
            Ok(files.collect())
        })
    }

    /// Uploads a file. The object appears only once it is complete.
    pub fn upload<'a>(&'a self, name: &'a str, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        self.0.upload(name, path, Overwrite::Allowed)
    }

    /// Uploads a file under a name that the user chose. Fails if the object exists and is not known to be a snapshot of
    /// `cluster`.
    pub fn save<'a>(
        &'a self,
        name: &'a str,
        path: &'a Path,
        cluster: ClusterId,
        passphrases: &'a Passphrases,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let url = self.url(name);
            let overwrite = match self.0.get_before_upload(name).await? {
                Existing::Absent => Overwrite::Allowed,
                Existing::Unknown => Overwrite::Refused,
                Existing::Unreadable => bail!("{url} exists, and the credentials may not read it: choose another name"),
                Existing::Readable(mut answer) => {
                    let head = answer.read_past(MANIFEST_BYTES_MAX).await?;
                    ensure!(
                        head.is_empty() || target::is_of_cluster(std::io::Cursor::new(head), cluster, passphrases),
                        "{url} exists, and is not a snapshot of this cluster with this passphrase: choose another name"
                    );
                    Overwrite::Allowed
                }
            };
            self.0.upload(name, path, overwrite).await
        })
    }

    /// Downloads a snapshot to `path`. Stops at the beginning of another kind of object, and before the disk is full.
    pub fn download<'a>(&'a self, name: &'a str, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut answer = self.0.get(name).await?;
            let failed = || {
                format!(
                    "failed to download {}: check the network, and the free space of TMPDIR",
                    self.url(name)
                )
            };
            let announced = answer.content_length().unwrap_or(0);
            let head = answer.read_past(HEAD_BYTES).await.with_context(failed)?;
            ensure!(
                envelope::work_factor(&head).is_some(),
                "{} is truncated, damaged or not a snapshot: use an object written by `engenho snapshot save`",
                self.url(name)
            );
            let copy = async {
                let (room, mut written) = (path.parent().map_or(u64::MAX, target::usable_bytes), 0);
                let (mut file, mut next) = (tokio::fs::File::create(path).await?, Some(Bytes::from(head)));
                while let Some(chunk) = next {
                    written += chunk.len() as u64;
                    ensure!(
                        written.max(announced) <= room,
                        "the object is larger than the free space"
                    );
                    file.write_all(&chunk).await?;
                    next = self.0.next_chunk(name, &mut answer, written).await?;
                }
                anyhow::Ok(file.flush().await?)
            };
            copy.await.with_context(failed)
        })
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.0.delete(name).await
    }

    /// Returns the reason while a request waits out an outage.
    pub(crate) fn outage(&self) -> Option<String> {
        self.0.outage()
    }

    /// Makes requests fail quickly again, until one succeeds.
    pub(crate) fn reset(&self) {
        self.0.reset();
    }
}

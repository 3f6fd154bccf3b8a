//! Resumable download of one blob, with retries and fallback between sources.
//!
//! A blocking thread writes and hashes the bytes. The partial file outlives the process, so the next attempt resumes
//! from its end, even after `kill -9` or a power failure.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foundation::Backoff;
use foundation::sync::KeyGuard;
use futures_util::StreamExt as _;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::digest::{Digest, Hasher};
use crate::error::ContentError;
use crate::peers::{Traffic, no_peer_left};
use crate::slow_peers::faster_source;
use crate::source::{Source, SourceError};
use crate::store::{Store, files};

/// Maximum number of consecutive attempts without progress before a source is dropped.
const STALLS_MAX: u32 = 5;
/// Bytes that an attempt must add to count as progress. This bounds the number of attempts for one blob.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;
/// Delay between attempts. It doubles with each attempt without progress.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(1600));
/// Maximum number of retries from peers after a digest mismatch.
const PEER_RETRIES_MAX: u32 = 2;
/// Capacity of the queue to the writer thread, in chunks.
const QUEUE_CHUNKS_MAX: usize = 16;

/// Error of a blob download.
#[derive(Debug)]
pub(crate) enum DownloadError {
    /// Every source failed, with these errors.
    Sources(Vec<SourceError>),
    /// A local error or a digest mismatch.
    Local(ContentError),
}

impl DownloadError {
    /// Returns true if some source may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            DownloadError::Sources(errors) => errors.iter().any(|error| matches!(error, SourceError::Failed(_))),
            DownloadError::Local(_) => false,
        }
    }
}

impl From<ContentError> for DownloadError {
    fn from(error: ContentError) -> DownloadError {
        DownloadError::Local(error)
    }
}

/// Downloads a blob into the store. `report` receives the number of bytes downloaded so far.
///
/// `guard` is the single-flight lock of this digest. The writer thread of an abandoned attempt holds the mutex around
/// it until the thread exits.
pub(crate) async fn download(
    store: &Arc<Store>,
    sources: &[Arc<dyn Source>],
    digest: &Digest,
    size: u64,
    guard: &Arc<Mutex<KeyGuard>>,
    report: &(dyn Fn(u64) + Sync),
) -> Result<(), DownloadError> {
    let came = AtomicU64::new(0);
    let report = |bytes: u64| {
        came.store(bytes, Ordering::Relaxed);
        report(bytes);
    };
    // The comparison spans attempts, because a slow peer may also be interrupted again and again.
    let compare = || Box::pin(faster_source(sources, digest, size, &came, &store.traffic));
    let mut comparison = compare();
    let mut sources = sources.to_vec();
    let mut errors = Vec::new();
    let (mut stalls, mut restarts) = (0, 0);
    while let Some(source) = sources.first().cloned() {
        if !source.is_peer() {
            // A sample that is no longer polled would keep the registry client's lock.
            comparison = compare();
        }
        let guard = Arc::clone(guard).lock_owned().await;
        // The writer of an abandoned attempt may have completed the blob.
        if store.blobs.has(digest) {
            report(size);
            return Ok(());
        }
        let mut writer = Writer::start(store.clone(), digest.clone(), size, guard).await;
        let before = writer.written;
        let mut faster = None;
        let sent = match before < size {
            true => tokio::select! {
                sent = writer.receive(&*source, digest, &store.traffic, &report) => sent,
                found = &mut comparison, if source.is_peer() => {
                    faster = Some(found);
                    Ok(())
                }
            },
            false => Ok(()),
        };
        if faster.is_some() {
            comparison = compare();
        }
        match writer.finish().await? {
            Outcome::Complete => {
                tracing::info!(source = source.name(), %digest, bytes = size, "downloaded layer");
                return Ok(());
            }
            // The bytes from an earlier attempt may be the corrupt ones.
            Outcome::Mismatch(_) if before > 0 && restarts == 0 => {
                restarts += 1;
                continue;
            }
            // A peer that is provably at fault is excluded from the retry.
            Outcome::Mismatch(_) if source.is_peer() && restarts < PEER_RETRIES_MAX => {
                restarts += 1;
                continue;
            }
            Outcome::Mismatch(found) if sources.len() == 1 => {
                return Err(DownloadError::Local(ContentError::DigestMismatch {
                    name: format!("content from {}", source.name()),
                    expected: digest.clone(),
                    found,
                }));
            }
            Outcome::Mismatch(found) => {
                tracing::warn!(source = source.name(), %digest, %found, "blob digest mismatch; trying the next source");
                restarts = 0;
                sources.remove(0);
                continue;
            }
            Outcome::Partial(written) if written >= before + PROGRESS_BYTES_MIN => stalls = 0,
            Outcome::Partial(_) => stalls += 1,
        }
        if let Some(faster) = faster {
            tracing::info!(source = faster.name(), %digest, "layer download from peers is slow; switching source");
            // Peers remain the last resort.
            sources.sort_by_key(|other| (other.is_peer(), !Arc::ptr_eq(other, &faster)));
            stalls = 0;
            continue;
        }
        let error = match sent {
            Ok(()) => SourceError::Failed(format!("{}: unexpected end of blob", source.name())),
            Err(error) => error,
        };
        let lasting = !matches!(error, SourceError::Failed(_));
        tracing::debug!(source = source.name(), %digest, %error, "blob download was interrupted");
        if source.is_peer() {
            // Try other peers until none is left. Their errors are not worth reporting.
            if error == no_peer_left() || stalls >= STALLS_MAX {
                sources.remove(0);
                stalls = 0;
            }
        } else if lasting || stalls >= STALLS_MAX {
            sources.remove(0);
            errors.push(error);
            stalls = 0;
        } else {
            sources.rotate_left(1);
            tokio::time::sleep(RETRY_BACKOFF.delay(stalls + 1)).await;
        }
    }
    Err(DownloadError::Sources(errors))
}

/// Result of one download attempt.
enum Outcome {
    /// The blob is in the store.
    Complete,
    /// The partial file has this many bytes.
    Partial(u64),
    /// The complete file had this other digest, and was removed.
    Mismatch(Digest),
}

/// A command to the writer thread.
enum WriteCommand {
    Next(Bytes),
    /// Truncate the file: the following bytes start at offset 0.
    Restart,
}

/// Handle of the thread that writes a blob. The thread exits when the handle is dropped.
struct Writer {
    pieces: mpsc::Sender<WriteCommand>,
    thread: JoinHandle<Result<Outcome, ContentError>>,
    written: u64,
    size: u64,
}

impl Writer {
    async fn start(store: Arc<Store>, digest: Digest, size: u64, guard: OwnedMutexGuard<KeyGuard>) -> Writer {
        let (pieces, arriving) = mpsc::channel(QUEUE_CHUNKS_MAX);
        let (started, written) = oneshot::channel();
        // The thread owns the lock, so the next download cannot start while it writes, even if this future is dropped.
        let thread = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            write(&store, &digest, size, started, arriving)
        });
        Writer {
            // If the thread failed, skip receiving. `finish` returns the error.
            written: written.await.unwrap_or(size),
            pieces,
            thread,
            size,
        }
    }

    async fn receive(
        &mut self,
        source: &dyn Source,
        digest: &Digest,
        traffic: &Traffic,
        report: &(dyn Fn(u64) + Sync),
    ) -> Result<(), SourceError> {
        report(self.written);
        let mut arriving = source.blob(digest, self.written).await?;
        if arriving.offset != self.written {
            self.written = 0;
            let _ = self.pieces.send(WriteCommand::Restart).await;
        }
        while self.written < self.size {
            let Some(piece) = arriving.pieces.next().await else {
                break;
            };
            let piece = piece?;
            traffic.count(source, piece.len());
            self.written += piece.len() as u64;
            report(self.written.min(self.size));
            if self.pieces.send(WriteCommand::Next(piece)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn finish(self) -> Result<Outcome, ContentError> {
        drop(self.pieces);
        self.thread
            .await
            .map_err(|error| ContentError::Interrupted(error.to_string()))?
    }
}

fn write(
    store: &Store,
    digest: &Digest,
    size: u64,
    started: oneshot::Sender<u64>,
    mut arriving: mpsc::Receiver<WriteCommand>,
) -> Result<Outcome, ContentError> {
    let path = store.blobs.partial(digest);
    let write = || -> io::Result<Outcome> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut part = PartialBlob {
            file: file.open(&path)?,
            hasher: digest.hasher(),
            written: 0,
        };
        part.resume(size, &arriving)?;
        let _ = started.send(part.written);
        while let Some(piece) = arriving.blocking_recv() {
            match piece {
                WriteCommand::Restart => {
                    part.file.set_len(0)?;
                    part.file.rewind()?;
                    part.hasher = digest.hasher();
                    part.written = 0;
                }
                WriteCommand::Next(bytes) => {
                    // Ignore bytes beyond the size in the manifest. The digest check decides.
                    let wanted = usize::try_from(size - part.written).unwrap_or(usize::MAX);
                    part.push(&bytes[..bytes.len().min(wanted)])?;
                }
            }
        }
        if part.written < size {
            return Ok(Outcome::Partial(part.written));
        }
        let found = part.hasher.finish();
        if found != *digest {
            store.traffic.wrong.fetch_add(1, Ordering::Relaxed);
            files::remove(&path)?;
            return Ok(Outcome::Mismatch(found));
        }
        part.file.sync_all()?;
        foundation::file::rename(&path, &store.blobs.path(digest))?;
        Ok(Outcome::Complete)
    };
    write().map_err(|error| {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            let _ = files::remove(&path);
        }
        ContentError::io("failed to write", &path, error)
    })
}

/// A partially downloaded blob.
struct PartialBlob {
    file: File,
    hasher: Hasher,
    written: u64,
}

impl PartialBlob {
    /// Hashes the bytes that an earlier attempt left in the file.
    fn resume(&mut self, size: u64, arriving: &mpsc::Receiver<WriteCommand>) -> io::Result<()> {
        if self.file.metadata()?.len() > size {
            return self.file.set_len(0);
        }
        let mut buffer = vec![0; 128 << 10];
        loop {
            match self.file.read(&mut buffer)? {
                0 => return Ok(()),
                _ if arriving.is_closed() => return Err(io::Error::other("the operation was cancelled")),
                read => {
                    self.hasher.update(&buffer[..read]);
                    self.written += read as u64;
                }
            }
        }
    }

    fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.written += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use foundation::sync::KeyedMutex;
    use futures_util::stream;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::reference::Version;
    use crate::source::BlobStream;

    const BLOB: &[u8] = b"the content of a layer";

    enum Fake {
        /// Sends two bytes, and stalls until the token tells it to leave.
        Peer(CancellationToken),
        /// Locks for each request. Unless the token is cancelled, it cancels it and hangs.
        Registry(CancellationToken, Mutex<()>),
    }

    #[async_trait::async_trait]
    impl Source for Fake {
        fn name(&self) -> &str {
            "fake"
        }

        fn is_peer(&self) -> bool {
            matches!(self, Fake::Peer(_))
        }

        async fn digest(&self, _: &Version) -> Result<Option<Digest>, SourceError> {
            Ok(None)
        }

        async fn manifest(&self, _: &Version) -> Result<Vec<u8>, SourceError> {
            Ok(Vec::new())
        }

        async fn blob(&self, _: &Digest, offset: u64) -> Result<BlobStream, SourceError> {
            let piece = match self {
                Fake::Peer(_) if offset == 0 => &BLOB[..2],
                Fake::Peer(leave) => {
                    leave.cancelled().await;
                    return Err(no_peer_left());
                }
                Fake::Registry(asked, lock) => {
                    let _held = lock.try_lock().expect("an abandoned request holds the lock");
                    if !asked.is_cancelled() {
                        asked.cancel();
                        std::future::pending::<()>().await;
                    }
                    &BLOB[offset as usize..]
                }
            };
            let pieces = stream::iter([Ok::<_, SourceError>(Bytes::from_static(piece))]).boxed();
            Ok(BlobStream { offset, pieces })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn registry_takes_over_from_a_peer_that_stalls_or_leaves_during_a_sample() {
        for leaves in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (store, digest) = (Arc::new(Store::open(dir.path()).unwrap()), Digest::of(BLOB));
            let (asked, locks) = (CancellationToken::new(), KeyedMutex::<Digest>::default());
            let leave = if leaves {
                asked.clone()
            } else {
                CancellationToken::new()
            };
            let sources: [Arc<dyn Source>; 2] = [
                Arc::new(Fake::Peer(leave)),
                Arc::new(Fake::Registry(asked, Mutex::new(()))),
            ];
            let guard = Arc::new(Mutex::new(locks.lock(digest.clone()).await));
            let report = |_: u64| {};
            let mut running = Box::pin(download(&store, &sources, &digest, BLOB.len() as u64, &guard, &report));
            // A paused clock does not advance by itself while the writer thread runs.
            let result = loop {
                tokio::select! {
                    biased;
                    result = &mut running => break result,
                    () = tokio::time::advance(Duration::from_secs(1)) => {}
                }
            };
            result.unwrap();
            assert!(store.blobs.has(&digest));
        }
    }
}

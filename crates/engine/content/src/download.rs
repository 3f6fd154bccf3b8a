//! Brings one blob into the store, from whoever has it and over as many attempts as that takes.
//!
//! The bytes are written and hashed on a thread of their own, into a file that outlives this process: the next attempt
//! goes on after what is there, even if a `kill -9` or a power cut lies between.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_sync::KeyGuard;
use futures_util::StreamExt as _;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::digest::{Digest, Hasher};
use crate::error::ContentError;
use crate::peers::{Traffic, nobody};
use crate::source::{Source, SourceError};
use crate::store::{Store, files};

/// How often a blob may come to a halt without much new between.
const HALTS_MAX: u32 = 5;
/// How much that is. It bounds how many attempts one blob can take.
const HEADWAY_BYTES: u64 = 64 << 10;
/// How long to wait after the first halt. Each further one doubles it.
const HALT_PAUSE: Duration = Duration::from_millis(100);
/// How often other machines are asked again after wrong content.
const LIARS_MAX: u32 = 2;
/// Most pieces that wait to be written.
const PIECES_MAX: usize = 16;

/// Why a blob could not be had.
#[derive(Debug)]
pub(crate) enum Missed {
    /// What the sources said.
    Sources(Vec<SourceError>),
    /// Something on this machine, or wrong content.
    Here(ContentError),
}

impl From<ContentError> for Missed {
    fn from(error: ContentError) -> Missed {
        Missed::Here(error)
    }
}

/// Gets a blob of which nobody else is getting any: `turn` says so. The writer of a download that was given up has
/// it locked until it has ended. `report` is told how many bytes there are.
pub(crate) async fn download(
    store: &Arc<Store>,
    sources: &[Arc<dyn Source>],
    digest: &Digest,
    size: u64,
    turn: &Arc<Mutex<KeyGuard>>,
    report: &(dyn Fn(u64) + Sync),
) -> Result<(), Missed> {
    let mut sources = sources.to_vec();
    let mut errors = Vec::new();
    let (mut halts, mut restarts) = (0, 0);
    while let Some(source) = sources.first().cloned() {
        let turn = Arc::clone(turn).lock_owned().await;
        // The writer of an attempt that was given up may have had all of it.
        if store.blobs.has(digest) {
            report(size);
            return Ok(());
        }
        let mut writer = Writer::start(store.clone(), digest.clone(), size, turn).await;
        let before = writer.written;
        let sent = match before < size {
            true => writer.receive(&*source, digest, &store.traffic, report).await,
            false => Ok(()),
        };
        match writer.finish().await? {
            Outcome::Whole => {
                tracing::info!(source = source.name(), %digest, bytes = size, "got a layer");
                return Ok(());
            }
            // What was here already may be what is wrong.
            Outcome::Wrong(_) if before > 0 && restarts == 0 => {
                restarts += 1;
                continue;
            }
            // One that can be blamed for it is not asked again.
            Outcome::Wrong(_) if source.is_peer() && restarts < LIARS_MAX => {
                restarts += 1;
                continue;
            }
            Outcome::Wrong(found) if sources.len() == 1 => {
                return Err(Missed::Here(ContentError::WrongDigest {
                    name: format!("what {} sends", source.name()),
                    expected: digest.clone(),
                    found,
                }));
            }
            Outcome::Wrong(found) => {
                tracing::warn!(source = source.name(), %digest, %found, "a source sends wrong content");
                restarts = 0;
                sources.remove(0);
                continue;
            }
            Outcome::Part(written) if written >= before + HEADWAY_BYTES => halts = 0,
            Outcome::Part(_) => halts += 1,
        }
        let error = match sent {
            Ok(()) => SourceError::Failed(format!("{}: it ends too early", source.name())),
            Err(error) => error,
        };
        let lasting = !matches!(error, SourceError::Failed(_));
        tracing::debug!(source = source.name(), %digest, %error, "a blob came to a halt");
        if source.is_peer() {
            // Another one is asked as long as there is any. Why they had nothing is no news.
            if error == nobody() || halts >= HALTS_MAX {
                sources.remove(0);
                halts = 0;
            }
        } else if lasting || halts >= HALTS_MAX {
            sources.remove(0);
            errors.push(error);
            halts = 0;
        } else {
            sources.rotate_left(1);
            tokio::time::sleep(HALT_PAUSE * 2_u32.pow(halts)).await;
        }
    }
    Err(Missed::Sources(errors))
}

/// What became of an attempt.
enum Outcome {
    /// The blob is in the store.
    Whole,
    /// So many bytes are there.
    Part(u64),
    /// All bytes were there and made another digest; they are gone.
    Wrong(Digest),
}

/// What the writing thread is told.
enum Piece {
    Next(Bytes),
    /// What comes belongs at the start.
    Restart,
}

/// The thread that writes a blob. It ends when this is dropped.
struct Writer {
    pieces: mpsc::Sender<Piece>,
    thread: JoinHandle<Result<Outcome, ContentError>>,
    written: u64,
    size: u64,
}

impl Writer {
    async fn start(store: Arc<Store>, digest: Digest, size: u64, turn: OwnedMutexGuard<KeyGuard>) -> Writer {
        let (pieces, arriving) = mpsc::channel(PIECES_MAX);
        let (started, written) = oneshot::channel();
        // The thread has the turn: whoever comes next finds nobody writing, even if this future is dropped.
        let thread = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            write(&store, &digest, size, started, arriving)
        });
        Writer {
            // After an error in the thread there is nothing to receive, and `finish` tells why.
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
            let _ = self.pieces.send(Piece::Restart).await;
        }
        while self.written < self.size {
            let Some(piece) = arriving.pieces.next().await else {
                break;
            };
            let piece = piece?;
            traffic.count(source, piece.len());
            self.written += piece.len() as u64;
            report(self.written.min(self.size));
            if self.pieces.send(Piece::Next(piece)).await.is_err() {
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
    mut arriving: mpsc::Receiver<Piece>,
) -> Result<Outcome, ContentError> {
    let path = store.blobs.partial(digest);
    let write = || -> io::Result<Outcome> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut part = Part {
            file: file.open(&path)?,
            hasher: digest.hasher(),
            written: 0,
        };
        part.take_up(size, &arriving)?;
        let _ = started.send(part.written);
        while let Some(piece) = arriving.blocking_recv() {
            match piece {
                Piece::Restart => {
                    part.file.set_len(0)?;
                    part.file.rewind()?;
                    part.hasher = digest.hasher();
                    part.written = 0;
                }
                Piece::Next(bytes) => {
                    // More than the manifest says is not looked at. The digest decides.
                    let wanted = usize::try_from(size - part.written).unwrap_or(usize::MAX);
                    part.push(&bytes[..bytes.len().min(wanted)])?;
                }
            }
        }
        if part.written < size {
            return Ok(Outcome::Part(part.written));
        }
        let found = part.hasher.finish();
        if found != *digest {
            store.traffic.wrong.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            files::remove(&path)?;
            return Ok(Outcome::Wrong(found));
        }
        part.file.sync_all()?;
        files::rename(&path, &store.blobs.path(digest))?;
        Ok(Outcome::Whole)
    };
    write().map_err(|error| {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            let _ = files::remove(&path);
        }
        ContentError::io("cannot write", &path, error)
    })
}

/// A blob that isn't whole yet.
struct Part {
    file: File,
    hasher: Hasher,
    written: u64,
}

impl Part {
    /// Hashes what an earlier attempt left.
    fn take_up(&mut self, size: u64, arriving: &mpsc::Receiver<Piece>) -> io::Result<()> {
        if self.file.metadata()?.len() > size {
            return self.file.set_len(0);
        }
        let mut buffer = vec![0; 128 << 10];
        loop {
            match self.file.read(&mut buffer)? {
                0 => return Ok(()),
                _ if arriving.is_closed() => return Err(io::Error::other("nobody waits for it any more")),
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

//! Client side of peer-to-peer transfer: fetches blobs from other members.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bao_tree::blake3;
use bytes::Bytes;
use engenho_content::{Digest, Hasher, Peers, Reference, SurveyScope, TagSurvey};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use iroh::endpoint::RecvStream;
use revoada_core::MemberId;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::exchange::{Exchange, Transfer, Transfers};
use crate::piece_store::{Piece, PieceError};
use crate::plan::{self, Availability, Blake3, PartialBlob, TransferMode};
use crate::wire::{self, BlobAvailability, PIECE_BYTES, Request};

/// Time that a member gets to hash a blob: this, plus one second per `HASHING_BYTES_PER_S`.
const HASHING_MIN: Duration = Duration::from_secs(2);
const HASHING_BYTES_PER_S: u64 = 50 << 20;
const HASHING_POLL: Duration = Duration::from_millis(50);

/// Timeout of a transfer from a single member: this, plus one second per `WHOLE_BYTES_PER_S`.
const WHOLE_MIN: Duration = Duration::from_secs(5);
const WHOLE_BYTES_PER_S: u64 = 256 << 10;

/// Delay before a member first rechecks its position in the pipeline. Each further delay is four times longer.
const FIRST_RECHECK: Duration = Duration::from_millis(250);

/// Read buffer size for computing a digest.
const DIGEST_BUFFER_BYTES: usize = 64 << 10;
/// Number of pieces of a blob kept in memory for the next member in the pipeline.
const RECENT_PIECES: usize = 6;

/// Advertises a blob as wanted until dropped.
struct WantGuard(Transfers, Digest);

impl Drop for WantGuard {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

fn spread(digest: &Digest) -> usize {
    digest.hex().bytes().map(usize::from).sum()
}

#[async_trait::async_trait]
impl Peers for Exchange {
    async fn ask(&self, question: &str) -> Vec<Vec<u8>> {
        let answers = self.answers(question).await;
        answers.into_iter().filter_map(|(_, answer)| answer).collect()
    }

    async fn survey(&self, tag: &Reference, question: &str, scope: SurveyScope) -> TagSurvey {
        self.survey_tag(tag, question, scope).await
    }

    async fn wait_for_slow_peers(&self, since: std::time::Instant) -> bool {
        self.probe_timed_out(Instant::from_std(since)).await
    }

    fn want(&self, digest: &Digest) -> Box<dyn Send + Sync> {
        let since_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        let arriving = Transfer {
            part: watch::Sender::new(PartialBlob {
                since_ms,
                bytes: 0,
                way: TransferMode::Undecided,
            }),
            source: Default::default(),
            failed: Default::default(),
            recent: Default::default(),
        };
        self.wanted.lock().insert(digest.clone(), Arc::new(arriving));
        Box::new(WantGuard(Arc::clone(&self.wanted), digest.clone()))
    }

    async fn fetch(&self, digest: &Digest, size: u64, report: &(dyn Fn(u64) + Sync)) -> Option<PathBuf> {
        let arriving = self.wanted.lock().get(digest)?.clone();
        let fetch = Fetch {
            exchange: self,
            digest,
            size,
            report,
            arriving: &arriving,
        };
        // An interrupted download of plain bytes resumes as plain bytes.
        let fetched = if size == 0 || self.images.partial_bytes(digest) > 0 {
            Ok(None)
        } else {
            Box::pin(fetch.run()).await
        };
        match fetched {
            Ok(Some(file)) => return Some(file),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%digest, %error, "failed to store layer pieces; falling back to a plain download");
                // The disk is probably full, so free the space of the pieces.
                let _ = async { self.piece_store().await?.forget(digest).await }.await;
            }
        }
        // A member that failed to deliver pieces may still deliver plain bytes.
        arriving.failed.lock().clear();
        arriving.part.send_modify(|part| part.way = TransferMode::Bytes);
        None
    }

    async fn arriving(&self, digest: &Digest) -> Option<PathBuf> {
        let way = self.wanted.lock().get(digest)?.part.borrow().way;
        match way {
            TransferMode::Pieces(hash) => Some(self.piece_store().await.ok()?.file(hash)),
            TransferMode::Undecided | TransferMode::Bytes => None,
        }
    }

    async fn stream(&self, digest: &Digest, offset: u64) -> Option<Frames> {
        if let Ok((file, true)) = self.images.open_blob(digest, offset) {
            return Some(tokio_util::io::ReaderStream::new(tokio::fs::File::from_std(file)).boxed());
        }
        let arriving = self.wanted.lock().get(digest).cloned();
        let (since_ms, spread) = match &arriving {
            Some(arriving) => (arriving.part.borrow().since_ms, spread(digest)),
            None => (0, self.documents.fetch_add(1, Ordering::Relaxed)),
        };
        let (mut others, mine) = (
            self.others(digest, false).await,
            PartialBlob {
                since_ms,
                bytes: offset,
                way: TransferMode::Bytes,
            },
        );
        let request = Request::Bytes {
            digest: digest.clone(),
            offset,
        };
        let (source, response) = loop {
            let source = plan::source(self.me(), mine, &others, spread);
            if let Some(arriving) = &arriving {
                *arriving.source.lock() = source;
            }
            let source = source?;
            match self.request(source, &request).await {
                Ok(response) => break (source, response),
                Err(_) => others.retain(|(id, _)| *id != source),
            }
        };
        let frames =
            futures_util::stream::try_unfold((response, arriving), move |(mut response, untried)| async move {
                let frame = wire::read_frame(&mut response).await;
                if let Some(arriving) = untried.filter(|_| !matches!(frame, Ok(Some(_)))) {
                    arriving.failed.lock().insert(source);
                }
                Ok(frame?.map(|frame| (frame.into(), (response, None))))
            });
        // A member that forwards unverified bytes cannot be blamed for corrupt content.
        if offset > 0
            || !others
                .iter()
                .any(|(id, has)| *id == source && matches!(has, Availability::Whole(_)))
        {
            return Some(frames.boxed());
        }
        let (distrusted, named) = (self.distrusted.clone(), digest.clone());
        Some(with_digest_check(frames.boxed(), digest, move |found| {
            if found != named {
                distrusted.add(source, &named)
            }
        }))
    }

    async fn until_too_far_ahead(&self, digest: &Digest) {
        let mut pause = FIRST_RECHECK;
        loop {
            tokio::time::sleep(pause).await;
            pause = pause.saturating_mul(4);
            let Availability::Part(mine) = self.has(digest) else {
                continue;
            };
            let others = self.others(digest, mine.way != TransferMode::Bytes).await;
            let from = self
                .wanted
                .lock()
                .get(digest)
                .and_then(|arriving| *arriving.source.lock());
            if plan::is_too_far_ahead(self.me(), mine, from, &others) {
                tracing::info!(
                    %digest,
                    "another member downloads this layer from the same source; moving back in the pipeline"
                );
                return;
            }
        }
    }
}

type Frames = BoxStream<'static, io::Result<Bytes>>;

/// Calls `check` with the digest of all frames before yielding the last one, because a reader that has enough bytes
/// does not poll to the end.
fn with_digest_check(frames: Frames, like: &Digest, check: impl FnOnce(Digest) + Send + 'static) -> Frames {
    let checked = futures_util::stream::unfold(Some((frames.peekable(), like.hasher(), check)), |going| async move {
        let (mut frames, mut hasher, check) = going?;
        let frame = frames.next().await?;
        let Ok(bytes) = &frame else { return Some((frame, None)) };
        hasher.update(bytes);
        if std::pin::Pin::new(&mut frames).peek().await.is_some() {
            return Some((frame, Some((frames, hasher, check))));
        }
        check(hasher.finish());
        Some((frame, None))
    });
    checked.boxed()
}

impl Exchange {
    /// Writes the rest of a response to `into`. Fails unless it has the expected size and hash.
    pub(crate) async fn receive_all(
        &self,
        (source, mut response): (MemberId, RecvStream),
        (hash, bytes): (Blake3, u64),
        into: &mut (impl AsyncWrite + Unpin),
        report: &(dyn Fn(u64) + Sync),
    ) -> io::Result<()> {
        let mut hasher = blake3::Hasher::new();
        let deadline = Instant::now() + WHOLE_MIN + Duration::from_secs(bytes / WHOLE_BYTES_PER_S);
        while hasher.count() < bytes {
            let frame = tokio::time::timeout_at(deadline, wire::read_frame(&mut response))
                .await??
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            into.write_all(&frame).await?;
            self.images
                .traffic()
                .peers
                .fetch_add(frame.len() as u64, Ordering::Relaxed);
            report(hasher.update(&frame).count());
        }
        if hasher.finalize() != hash {
            self.distrusted.add(source, &blake3::Hash::from(hash));
            return Err(io::Error::other(format!(
                "content from member {} does not match its BLAKE3 hash",
                source.short()
            )));
        }
        into.flush().await
    }

    /// Queries the other members' availability of a blob, except for members that already failed to deliver it.
    async fn others(&self, digest: &Digest, hash: bool) -> Vec<(MemberId, Availability)> {
        let arriving = self.wanted.lock().get(digest).cloned();
        let failed = arriving.map(|arriving| arriving.failed.lock().clone());
        let responses = self
            .query_all::<BlobAvailability>(
                &Request::Blobs {
                    digests: vec![digest.clone()],
                    hash,
                },
                &failed.unwrap_or_default(),
            )
            .await;
        responses
            .into_iter()
            .filter_map(|(id, availability)| Some((id, *availability.first()?)))
            .collect()
    }
}

/// The running OCI digest of the pieces received so far.
struct RunningDigest {
    hash: Blake3,
    hasher: Hasher,
    bytes: u64,
}

impl RunningDigest {
    fn add(&mut self, piece: &Piece) {
        self.hasher.update(&piece.bytes);
        self.bytes += piece.bytes.len() as u64;
    }

    /// Advances the digest to offset `bytes`, by reading the data that an earlier pull left in `file`.
    async fn reach(&mut self, file: PathBuf, bytes: u64) -> io::Result<()> {
        let (mut hasher, from) = (self.hasher.clone(), self.bytes);
        if from >= bytes {
            return Ok(());
        }
        let sum = move || {
            let (file, mut buffer) = (std::fs::File::open(file)?, vec![0; DIGEST_BUFFER_BYTES]);
            for offset in (from..bytes).step_by(DIGEST_BUFFER_BYTES) {
                let buffer = &mut buffer[..(bytes - offset).min(DIGEST_BUFFER_BYTES as u64) as usize];
                file.read_exact_at(buffer, offset)?;
                hasher.update(buffer);
            }
            io::Result::Ok(hasher)
        };
        (self.hasher, self.bytes) = (tokio::task::spawn_blocking(sum).await??, bytes);
        Ok(())
    }
}

/// The fetch of one blob in verified pieces.
struct Fetch<'a> {
    exchange: &'a Exchange,
    digest: &'a Digest,
    size: u64,
    report: &'a (dyn Fn(u64) + Sync),
    arriving: &'a Transfer,
}

impl Fetch<'_> {
    /// Fetches the blob, or returns `None` if no member delivers it. Terminates because each round gains a piece or
    /// excludes a member.
    async fn run(&self) -> io::Result<Option<PathBuf>> {
        let Self {
            exchange, digest, size, ..
        } = *self;
        let patience = HASHING_MIN + Duration::from_secs(size / HASHING_BYTES_PER_S);
        let mut waits_since = Instant::now();
        let mut so_far: Option<RunningDigest> = None;
        loop {
            let others = exchange.others(digest, true).await;
            let Some(hash) = plan::hash(&others) else {
                if waits_since.elapsed() > patience || others.iter().all(|(_, has)| *has != Availability::Whole(None)) {
                    return Ok(None);
                }
                tokio::time::sleep(HASHING_POLL).await;
                continue;
            };
            let piece_store = exchange.piece_store().await?;
            let (first, _open) = piece_store.begin(digest, hash, size).await?;
            let mine = self.reach(hash, first);
            so_far.take_if(|summed| summed.hash != hash || summed.bytes > mine.bytes);
            let summed = so_far.get_or_insert_with(|| RunningDigest {
                hash,
                hasher: digest.hasher(),
                bytes: 0,
            });
            summed.reach(piece_store.file(hash), mine.bytes).await?;
            if mine.bytes < size {
                let Some(source) = plan::source(exchange.me(), mine, &others, spread(digest)) else {
                    return Ok(None);
                };
                match self.receive(source, summed, first).await {
                    Ok(()) | Err(PieceError::SizeMismatch) => {}
                    Err(PieceError::HashMismatch) => exchange.distrusted.add(source, digest),
                    Err(PieceError::Local(error)) => return Err(error),
                }
                if self.arriving.part.borrow().bytes == mine.bytes {
                    self.arriving.failed.lock().insert(source);
                }
            }
            waits_since = Instant::now();
            if self.arriving.part.borrow().bytes < size {
                continue;
            }
            if so_far.take().is_some_and(|summed| summed.hasher.finish() == *digest) {
                piece_store.finish(digest, hash, size).await?;
                let holders = others
                    .iter()
                    .filter(|(_, has)| matches!(has, Availability::Whole(_)))
                    .count();
                exchange.fetched.fetch_add(1, Ordering::Relaxed);
                exchange.holders.fetch_add(holders as u64, Ordering::Relaxed);
                tracing::info!(%digest, bytes = size, holders, "downloaded layer from peers");
                return Ok(Some(piece_store.file(hash)));
            }
            let file = piece_store.file(hash);
            let hashed = move || {
                io::Result::Ok(
                    blake3::Hasher::new()
                        .update_reader(std::fs::File::open(file)?)?
                        .finalize(),
                )
            };
            if tokio::task::spawn_blocking(hashed).await?? != hash {
                return Err(io::Error::other(
                    "the stored pieces are corrupt, or the layer size in the manifest is wrong",
                ));
            }
            // The content matches the BLAKE3 hash but not the digest. The members that advertised the hash are at
            // fault, not those that forwarded pieces.
            for (culprit, _) in others.iter().filter(|(_, has)| *has == Availability::Whole(Some(hash))) {
                exchange.distrusted.add(*culprit, digest);
            }
            piece_store.forget(digest).await?;
        }
    }

    /// Publishes the number of stored pieces to the pull and to the members behind this one in the pipeline.
    fn reach(&self, hash: Blake3, pieces: u64) -> PartialBlob {
        let bytes = pieces.saturating_mul(PIECE_BYTES).min(self.size);
        self.arriving
            .part
            .send_modify(|part| (part.way, part.bytes) = (TransferMode::Pieces(hash), bytes));
        (self.report)(bytes);
        *self.arriving.part.borrow()
    }

    /// Receives pieces until the stream ends or `source` is no longer the right predecessor.
    async fn receive(&self, source: MemberId, summed: &mut RunningDigest, first: u64) -> Result<(), PieceError> {
        let hash = summed.hash;
        let Self {
            exchange, digest, size, ..
        } = *self;
        let piece_store = exchange.piece_store().await.map_err(PieceError::Local)?;
        let Ok(mut response) = exchange
            .request(
                source,
                &Request::Pieces {
                    digest: digest.clone(),
                    hash,
                    first,
                },
            )
            .await
        else {
            return Ok(());
        };
        *self.arriving.source.lock() = Some(source);
        let mut misplaced = exchange.until_too_far_ahead(digest);
        for number in first..size.div_ceil(PIECE_BYTES) {
            let frame = tokio::select! {
                biased;
                // Switch only after the first piece, because a source that delivered nothing is marked as failed.
                () = &mut misplaced, if number > first => break,
                frame = wire::read_frame(&mut response) => frame,
            };
            let encoded = match frame {
                Ok(Some(encoded)) => Bytes::from(encoded),
                ended => {
                    tracing::info!(
                        member = %source.short(),
                        %digest,
                        error = ended.err().map(|error| error.to_string()),
                        "layer transfer from peer was interrupted; choosing a new source"
                    );
                    break;
                }
            };
            let piece = Piece::verify(hash, size, number, encoded.clone()).await?;
            summed.add(&piece);
            let bytes = piece.bytes.len() as u64;
            piece_store.write(piece).await.map_err(PieceError::Local)?;
            {
                let mut recent = self.arriving.recent.lock();
                recent.push_front((hash, number, encoded));
                recent.truncate(RECENT_PIECES);
            }
            self.reach(hash, number + 1);
            exchange.images.traffic().peers.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}

//! Gets blobs from other members.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bao_tree::blake3;
use bytes::Bytes;
use engenho_content::{Digest, Hasher, Peers, Reference};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use iroh::endpoint::RecvStream;
use revoada_core::MemberId;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::exchange::{Arriving, Exchange, Wanted};
use crate::plan::{self, Blake3, Has, Part, Way};
use crate::shelf::{Piece, Refused};
use crate::wire::{self, Ask, Holdings, PIECE_BYTES};

/// How long a member may take to hash a blob: this, and a second for so many bytes.
const HASHING_MIN: Duration = Duration::from_secs(2);
const HASHING_BYTES_PER_S: u64 = 50 << 20;
const HASHING_POLL: Duration = Duration::from_millis(50);

/// How long what comes from one member alone may take: this, and a second for so many bytes.
const WHOLE_MIN: Duration = Duration::from_secs(5);
const WHOLE_BYTES_PER_S: u64 = 256 << 10;

/// When a member first looks whether it has its right place in a line. Each further pause is four times the last.
const FIRST_LOOK: Duration = Duration::from_millis(250);

/// Bytes that are read at once for a digest.
const SUMMED_BYTES: usize = 64 << 10;
/// Pieces of a blob that are kept in memory for the next in line.
const RECENT_PIECES: usize = 6;

/// A blob is wanted until this is dropped.
struct Want(Wanted, Digest);

impl Drop for Want {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

fn spread(digest: &Digest) -> usize {
    digest.hex().bytes().map(usize::from).sum()
}

#[async_trait::async_trait]
impl Peers for Exchange {
    async fn resolve(&self, reference: &Reference) -> Option<Digest> {
        Some(self.named(reference).await?.manifest)
    }

    fn want(&self, digest: &Digest) -> Box<dyn Send + Sync> {
        let since_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        let arriving = Arriving {
            part: watch::Sender::new(Part {
                since_ms,
                bytes: 0,
                way: Way::Undecided,
            }),
            source: Default::default(),
            failed: Default::default(),
            recent: Default::default(),
        };
        self.wanted.lock().insert(digest.clone(), Arc::new(arriving));
        Box::new(Want(Arc::clone(&self.wanted), digest.clone()))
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
        // A download that was interrupted goes on as it began.
        let fetched = if size == 0 || self.images.partial_bytes(digest) > 0 {
            Ok(None)
        } else {
            Box::pin(fetch.run()).await
        };
        match fetched {
            Ok(Some(file)) => return Some(file),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%digest, %error, "the pieces of a layer cannot be kept");
                // Most likely the disk is full, and they are in the way.
                let _ = async { self.shelf().await?.forget(digest).await }.await;
            }
        }
        // Who gives no pieces may give plain bytes.
        arriving.failed.lock().clear();
        arriving.part.send_modify(|part| part.way = Way::Bytes);
        None
    }

    async fn arriving(&self, digest: &Digest) -> Option<PathBuf> {
        let way = self.wanted.lock().get(digest)?.part.borrow().way;
        match way {
            Way::Pieces(hash) => Some(self.shelf().await.ok()?.file(hash)),
            Way::Undecided | Way::Bytes => None,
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
            Part {
                since_ms,
                bytes: offset,
                way: Way::Bytes,
            },
        );
        let ask = Ask::Bytes {
            digest: digest.clone(),
            offset,
        };
        let (source, answer) = loop {
            let source = plan::source(self.me(), mine, &others, spread);
            if let Some(arriving) = &arriving {
                *arriving.source.lock() = source;
            }
            let source = source?;
            match self.ask(source, &ask).await {
                Ok(answer) => break (source, answer),
                Err(_) => others.retain(|(id, _)| *id != source),
            }
        };
        let frames = futures_util::stream::try_unfold((answer, arriving), move |(mut answer, untried)| async move {
            let frame = wire::read_frame(&mut answer).await;
            if let Some(arriving) = untried.filter(|_| !matches!(frame, Ok(Some(_)))) {
                arriving.failed.lock().insert(source);
            }
            Ok(frame?.map(|frame| (frame.into(), (answer, None))))
        });
        // Who passes on what it has not verified yet is not to blame for it.
        if offset > 0
            || !others
                .iter()
                .any(|(id, has)| *id == source && matches!(has, Has::Whole(_)))
        {
            return Some(frames.boxed());
        }
        let (distrusted, named) = (self.distrusted.clone(), digest.clone());
        Some(judged(frames.boxed(), digest, move |found| {
            if found != named {
                distrusted.add(source, &named)
            }
        }))
    }

    async fn until_too_far_ahead(&self, digest: &Digest) {
        let mut pause = FIRST_LOOK;
        loop {
            tokio::time::sleep(pause).await;
            pause = pause.saturating_mul(4);
            let Has::Part(mine) = self.has(digest) else { continue };
            let others = self.others(digest, mine.way != Way::Bytes).await;
            let from = self
                .wanted
                .lock()
                .get(digest)
                .and_then(|arriving| *arriving.source.lock());
            if plan::is_too_far_ahead(self.me(), mine, from, &others) {
                tracing::info!(%digest, "another member has the same place in the line for a layer; this one steps back");
                return;
            }
        }
    }
}

type Frames = BoxStream<'static, io::Result<Bytes>>;

/// Shows `judge` the digest of all frames before the last is given: a reader that has enough does not look further.
fn judged(frames: Frames, like: &Digest, judge: impl FnOnce(Digest) + Send + 'static) -> Frames {
    let judged = futures_util::stream::unfold(Some((frames.peekable(), like.hasher(), judge)), |going| async move {
        let (mut frames, mut hasher, judge) = going?;
        let frame = frames.next().await?;
        let Ok(bytes) = &frame else { return Some((frame, None)) };
        hasher.update(bytes);
        if std::pin::Pin::new(&mut frames).peek().await.is_some() {
            return Some((frame, Some((frames, hasher, judge))));
        }
        judge(hasher.finish());
        Some((frame, None))
    });
    judged.boxed()
}

impl Exchange {
    /// Writes the rest of a member's answer to `into`, and fails unless it is so many bytes with that hash.
    pub(crate) async fn receive_all(
        &self,
        (source, mut answer): (MemberId, RecvStream),
        (hash, bytes): (Blake3, u64),
        into: &mut (impl AsyncWrite + Unpin),
        report: &(dyn Fn(u64) + Sync),
    ) -> io::Result<()> {
        let mut hasher = blake3::Hasher::new();
        let deadline = Instant::now() + WHOLE_MIN + Duration::from_secs(bytes / WHOLE_BYTES_PER_S);
        while hasher.count() < bytes {
            let frame = tokio::time::timeout_at(deadline, wire::read_frame(&mut answer))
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
                "{} sends other content than the hash names",
                source.short()
            )));
        }
        into.flush().await
    }

    /// How the members stand to a blob, but for those that have failed to give it.
    async fn others(&self, digest: &Digest, hash: bool) -> Vec<(MemberId, Has)> {
        let arriving = self.wanted.lock().get(digest).cloned();
        let failed = arriving.map(|arriving| arriving.failed.lock().clone());
        let answers = self
            .ask_all::<Holdings>(
                &Ask::Blobs {
                    digests: vec![digest.clone()],
                    hash,
                },
                &failed.unwrap_or_default(),
            )
            .await;
        answers
            .into_iter()
            .filter_map(|(id, holdings)| Some((id, *holdings.first()?)))
            .collect()
    }
}

/// The digest of the pieces so far.
struct Summed {
    hash: Blake3,
    hasher: Hasher,
    bytes: u64,
}

impl Summed {
    fn add(&mut self, piece: &Piece) {
        self.hasher.update(&piece.bytes);
        self.bytes += piece.bytes.len() as u64;
    }

    /// Goes on to so many bytes, with those that an earlier pull has left in `file`.
    async fn reach(&mut self, file: PathBuf, bytes: u64) -> io::Result<()> {
        let (mut hasher, from) = (self.hasher.clone(), self.bytes);
        if from >= bytes {
            return Ok(());
        }
        let sum = move || {
            let (file, mut buffer) = (std::fs::File::open(file)?, vec![0; SUMMED_BYTES]);
            for offset in (from..bytes).step_by(SUMMED_BYTES) {
                let buffer = &mut buffer[..(bytes - offset).min(SUMMED_BYTES as u64) as usize];
                file.read_exact_at(buffer, offset)?;
                hasher.update(buffer);
            }
            io::Result::Ok(hasher)
        };
        (self.hasher, self.bytes) = (tokio::task::spawn_blocking(sum).await??, bytes);
        Ok(())
    }
}

/// One blob on its way, in verified pieces.
struct Fetch<'a> {
    exchange: &'a Exchange,
    digest: &'a Digest,
    size: u64,
    report: &'a (dyn Fn(u64) + Sync),
    arriving: &'a Arriving,
}

impl Fetch<'_> {
    /// `None` if nobody gives it. Each round brings a piece or rules a member out, so it ends.
    async fn run(&self) -> io::Result<Option<PathBuf>> {
        let Self {
            exchange, digest, size, ..
        } = *self;
        let patience = HASHING_MIN + Duration::from_secs(size / HASHING_BYTES_PER_S);
        let mut waits_since = Instant::now();
        let mut so_far: Option<Summed> = None;
        loop {
            let others = exchange.others(digest, true).await;
            let Some(hash) = plan::hash(&others) else {
                if waits_since.elapsed() > patience || others.iter().all(|(_, has)| *has != Has::Whole(None)) {
                    return Ok(None);
                }
                tokio::time::sleep(HASHING_POLL).await;
                continue;
            };
            let shelf = exchange.shelf().await?;
            let (first, _open) = shelf.begin(digest, hash, size).await?;
            let mine = self.reach(hash, first);
            so_far.take_if(|summed| summed.hash != hash || summed.bytes > mine.bytes);
            let summed = so_far.get_or_insert_with(|| Summed {
                hash,
                hasher: digest.hasher(),
                bytes: 0,
            });
            summed.reach(shelf.file(hash), mine.bytes).await?;
            if mine.bytes < size {
                let Some(source) = plan::source(exchange.me(), mine, &others, spread(digest)) else {
                    return Ok(None);
                };
                match self.receive(source, summed, first).await {
                    Ok(()) | Err(Refused::OtherSize) => {}
                    Err(Refused::Wrong) => exchange.distrusted.add(source, digest),
                    Err(Refused::Here(error)) => return Err(error),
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
                shelf.finish(digest, hash, size).await?;
                let holders = others.iter().filter(|(_, has)| matches!(has, Has::Whole(_))).count();
                exchange.fetched.fetch_add(1, Ordering::Relaxed);
                exchange.holders.fetch_add(holders as u64, Ordering::Relaxed);
                tracing::info!(%digest, bytes = size, holders, "got a layer from other members");
                return Ok(Some(shelf.file(hash)));
            }
            let file = shelf.file(hash);
            let hashed = move || {
                io::Result::Ok(
                    blake3::Hasher::new()
                        .update_reader(std::fs::File::open(file)?)?
                        .finalize(),
                )
            };
            if tokio::task::spawn_blocking(hashed).await?? != hash {
                return Err(io::Error::other(
                    "they are damaged on this machine, or its manifest has a wrong size",
                ));
            }
            // It is what the hash says: the fault is of those who named it, not of those who passed pieces on.
            for (liar, _) in others.iter().filter(|(_, has)| *has == Has::Whole(Some(hash))) {
                exchange.distrusted.add(*liar, digest);
            }
            shelf.forget(digest).await?;
        }
    }

    /// Tells the pull, and those who wait behind this member, that so many pieces are here.
    fn reach(&self, hash: Blake3, pieces: u64) -> Part {
        let bytes = pieces.saturating_mul(PIECE_BYTES).min(self.size);
        self.arriving
            .part
            .send_modify(|part| (part.way, part.bytes) = (Way::Pieces(hash), bytes));
        (self.report)(bytes);
        *self.arriving.part.borrow()
    }

    /// Takes pieces as long as they come, and `source` is the one to ask.
    async fn receive(&self, source: MemberId, summed: &mut Summed, first: u64) -> Result<(), Refused> {
        let hash = summed.hash;
        let Self {
            exchange, digest, size, ..
        } = *self;
        let shelf = exchange.shelf().await.map_err(Refused::Here)?;
        let Ok(mut answer) = exchange
            .ask(
                source,
                &Ask::Pieces {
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
                // A source that has given nothing is taken to have failed.
                () = &mut misplaced, if number > first => break,
                frame = wire::read_frame(&mut answer) => frame,
            };
            let encoded = match frame {
                Ok(Some(encoded)) => Bytes::from(encoded),
                ended => {
                    tracing::info!(member = %source.short(), %digest, error = ?ended.err(), "a layer stopped coming; others are asked");
                    break;
                }
            };
            let piece = Piece::verify(hash, size, number, encoded.clone()).await?;
            summed.add(&piece);
            let bytes = piece.bytes.len() as u64;
            shelf.write(piece).await.map_err(Refused::Here)?;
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

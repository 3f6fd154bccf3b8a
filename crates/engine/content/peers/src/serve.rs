//! Server side of peer-to-peer transfer: authorizes and serves the requests of other members.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use engenho_content::{Digest, Image, Reference};
use futures_util::future::BoxFuture;
use iroh::endpoint::{Connection, RecvStream, SendStream};
use revoada_core::MemberId;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::binary::OWN_FILE;
use crate::exchange::Exchange;
use crate::piece_store::size_in;
use crate::plan::{Availability, Blake3, PartialBlob, TransferMode};
use crate::wire::{self, ImageInfo, PIECE_BYTES, Request};

/// Maximum number of concurrent handshakes, and their timeout. A client is unauthenticated until its handshake
/// completes.
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Interval of keepalive frames while the requested bytes have not arrived yet.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of polling a partial download for new data.
const POLL: Duration = Duration::from_millis(20);

/// Minimum size of a blob that is hashed in advance. On a busy member, hashing on demand can outlast the first
/// requester's wait. That one then takes plain bytes, and the holder sends the blob a second time for the others.
const PREPARED_BYTES_MIN: u64 = 4 << 20;

/// The requesting member and its response stream.
struct Requester {
    id: MemberId,
    stream: SendStream,
    is_complete: bool,
}

impl Drop for Requester {
    /// Resets an unfinished stream, also at shutdown. A truncated response that looked complete would count as corrupt
    /// content.
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = self.stream.reset(1_u32.into());
        }
    }
}

impl Exchange {
    pub(crate) async fn accept(self: Arc<Self>) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        loop {
            let Some(incoming) = self.socket.accept().await else {
                // Pooled connections would keep the old socket open.
                self.connections.lock().clear();
                self.socket.reopen().await;
                continue;
            };
            let Ok(handshake) = Arc::clone(&handshakes).try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            let exchange = Arc::clone(&self);
            self.spawn("content exchange connection", async move {
                if let Ok(Ok(connection)) = timeout(HANDSHAKE_DEADLINE, incoming).await {
                    drop(handshake);
                    exchange.serve_connection(connection).await;
                }
            });
        }
    }

    async fn serve_connection(self: Arc<Self>, connection: Connection) {
        let id = MemberId(*connection.remote_id().as_bytes());
        while self.members.is_admitted(&id) {
            let Ok((stream, request_stream)) = connection.accept_bi().await else {
                return;
            };
            let exchange = Arc::clone(&self);
            self.spawn("content exchange request", async move {
                let mut requester = Requester {
                    id,
                    stream,
                    is_complete: false,
                };
                match exchange.handle_request(&mut requester, request_stream).await {
                    Ok(()) => requester.is_complete = true,
                    Err(error) => tracing::debug!(member = %id.short(), %error, "failed to serve content request"),
                }
            });
        }
        tracing::debug!(key = %id.short(), "rejected content connection from a key that is not an admitted member");
        connection.close(1_u32.into(), b"not admitted");
    }

    fn admit(&self, requester: &Requester) -> io::Result<()> {
        if self.members.is_admitted(&requester.id) {
            Ok(())
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }

    /// Returns true if the requester may fetch a blob. Otherwise it must use the registry, which checks its
    /// credentials.
    fn may_have(&self, requester: &Requester, digest: &Digest) -> bool {
        match self.members.is_trusted(&requester.id) {
            // It may be asking for any pod's image, whose manifest can name any digest.
            true => !self.images.is_private(digest),
            false => self.images.is_public(digest),
        }
    }

    /// Fails unless the requester may fetch the content with this hash. The digest in the request is not trusted to
    /// match the hash.
    async fn admit_hash(&self, requester: &Requester, hash: Blake3) -> io::Result<()> {
        if self.members.is_trusted(&requester.id) {
            return Ok(());
        }
        let digests = self.piece_store().await?.digests_of(hash).await?;
        match !digests.is_empty() && digests.iter().all(|digest| self.images.is_public(digest)) {
            true => Ok(()),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    async fn handle_request(
        self: &Arc<Self>,
        requester: &mut Requester,
        mut request_stream: RecvStream,
    ) -> io::Result<()> {
        let request = wire::read(&mut request_stream).await?;
        self.admit(requester)?;
        match request {
            Request::Name { reference } => {
                if let Some(question) = reference.strip_prefix(wire::QUESTION) {
                    let answer = self
                        .images
                        .answer(question, self.members.is_trusted(&requester.id))
                        .await;
                    return wire::write(&mut requester.stream, &answer).await;
                }
                let image = reference.parse().ok().and_then(|reference| self.offer(&reference));
                wire::write(&mut requester.stream, &image).await
            }
            Request::Blobs { digests, hash } => {
                let mut availability = Vec::with_capacity(digests.len());
                for digest in digests {
                    availability.push(match self.has(&digest) {
                        _ if !self.may_have(requester, &digest) => Availability::Nothing,
                        Availability::Whole(_) if hash => {
                            Availability::Whole(self.hash_of(digest).await.unwrap_or(None))
                        }
                        has => has,
                    });
                }
                wire::write(&mut requester.stream, &availability).await
            }
            Request::Pieces { digest, .. } | Request::Bytes { digest, .. } if !self.may_have(requester, &digest) => {
                Err(io::ErrorKind::PermissionDenied.into())
            }
            Request::Pieces { digest, hash, first } => self.send_pieces(requester, &digest, hash, first).await,
            Request::Bytes { digest, offset } => self.send_bytes(requester, &digest, offset).await,
            Request::Line { hash } => self.send_all(requester, &self.event(hash).await?[..]).await,
            Request::Binary { send } => {
                wire::write(&mut requester.stream, &self.binary().await?).await?;
                match send {
                    true => self.send_all(requester, tokio::fs::File::open(OWN_FILE).await?).await,
                    false => Ok(()),
                }
            }
        }
    }

    async fn send_all(&self, requester: &mut Requester, mut from: impl AsyncRead + Unpin) -> io::Result<()> {
        loop {
            let mut frame = Vec::with_capacity(PIECE_BYTES as usize);
            if from.read_buf(&mut frame).await? == 0 {
                return Ok(());
            }
            self.send(requester, frame.into()).await?;
        }
    }

    pub(crate) fn offer(&self, reference: &Reference) -> Option<ImageInfo> {
        let image = self.images.offer(reference)?;
        Some(ImageInfo {
            added_secs: self.images.tagged_secs(reference, &image),
            ..self.describe(&image)
        })
    }

    pub(crate) fn describe(&self, image: &Image) -> ImageInfo {
        ImageInfo {
            manifest: image.manifest.clone(),
            platform: self.images.platform().to_string(),
            added_secs: image.added_secs,
            blobs: image.blobs().map(|(digest, bytes)| (digest.clone(), bytes)).collect(),
        }
    }

    pub(crate) fn has(&self, digest: &Digest) -> Availability {
        // The order matters: a blob is stored before it stops being wanted.
        let part = self.wanted.lock().get(digest).map(|arriving| *arriving.part.borrow());
        match part {
            _ if self.images.blob_path(digest).is_some() => Availability::Whole(None),
            Some(part) if part.way == TransferMode::Bytes => Availability::Part(PartialBlob {
                bytes: self.images.partial_bytes(digest),
                ..part
            }),
            Some(part) => Availability::Part(part),
            None => Availability::Nothing,
        }
    }

    /// Computes the BLAKE3 hashes of large layers that came from outside the cluster, so that the first requester need
    /// not wait. A failure is retried on that first request.
    pub fn prepare(self: Arc<Self>, image: Arc<Image>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let is_alone = self.members.peers().is_empty();
            for (digest, _) in image
                .blobs()
                .filter(|(_, bytes)| !is_alone && *bytes >= PREPARED_BYTES_MIN)
            {
                if let Ok(None) = self.known_hash(digest).await
                    && let Some(tried) = self.start_hashing(digest.clone())
                {
                    let _ = tried.await;
                }
            }
        })
    }

    async fn known_hash(&self, digest: &Digest) -> io::Result<Option<Blake3>> {
        self.piece_store().await?.hash_of(digest).await
    }

    /// Returns the BLAKE3 hash of a stored blob. If it is unknown, starts computing it and returns `None`.
    async fn hash_of(self: &Arc<Self>, digest: Digest) -> io::Result<Option<Blake3>> {
        let known = self.known_hash(&digest).await?;
        if known.is_none() {
            self.start_hashing(digest);
        }
        Ok(known)
    }

    /// Starts hashing a blob, unless it is missing or already being hashed. The receiver completes when the attempt
    /// ends.
    fn start_hashing(self: &Arc<Self>, digest: Digest) -> Option<oneshot::Receiver<()>> {
        let path = self.images.blob_path(&digest)?;
        if !self.hashing.lock().insert(digest.clone()) {
            return None;
        }
        let (exchange, (trying, tried)) = (Arc::clone(self), oneshot::channel());
        self.spawn("layer hashing", async move {
            let added = async { exchange.piece_store().await?.add(&digest, &path).await }.await;
            drop(trying);
            if let Err(error) = added {
                tracing::warn!(
                    %digest,
                    %error,
                    "failed to compute BLAKE3 hash of layer; serving it to peers as plain bytes"
                );
                // Delay the next attempt until the current requesters have given up.
                tokio::time::sleep(wire::FRAME_DEADLINE).await;
            }
            exchange.hashing.lock().remove(&digest);
        });
        Some(tried)
    }

    async fn send(&self, requester: &mut Requester, frame: Bytes) -> io::Result<()> {
        self.admit(requester)?;
        let bytes = frame.len() as u64;
        wire::write_frame(&mut requester.stream, frame).await?;
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    async fn send_pieces(
        &self,
        requester: &mut Requester,
        digest: &Digest,
        hash: Blake3,
        mut piece: u64,
    ) -> io::Result<()> {
        let mut arriving = self.wanted.lock().get(digest).map(|arriving| arriving.part.subscribe());
        let (piece_store, mut is_here, first) = (self.piece_store().await?, false, piece);
        loop {
            let offset = piece.saturating_mul(PIECE_BYTES);
            if let Some(arriving) = &mut arriving {
                // If the download ended or changed mode, the piece store determines whether the piece exists.
                let is_settled = |part: &PartialBlob| {
                    part.way != TransferMode::Undecided
                        && (part.way != TransferMode::Pieces(hash) || part.bytes > offset)
                };
                while timeout(KEEPALIVE_INTERVAL, async {
                    arriving.wait_for(is_settled).await.is_ok()
                })
                .await
                .is_err()
                {
                    self.send(requester, Bytes::new()).await?;
                }
            }
            if piece == first {
                self.admit_hash(requester, hash).await?;
            }
            let encoded = match self.recent(digest, hash, piece) {
                Some(encoded) => encoded,
                None => piece_store.read(hash, piece).await?,
            };
            let size = size_in(&encoded).ok_or(io::ErrorKind::UnexpectedEof)?;
            // Pieces are looked up by hash, so check the requester's digest before recording it.
            is_here = is_here || self.images.blob_path(digest).is_some();
            if is_here {
                self.images.note_sent(digest);
            }
            self.send(requester, encoded).await?;
            if offset.saturating_add(PIECE_BYTES) >= size {
                return Ok(());
            }
            piece += 1;
        }
    }

    fn recent(&self, digest: &Digest, hash: Blake3, piece: u64) -> Option<Bytes> {
        let arriving = Arc::clone(self.wanted.lock().get(digest)?);
        let recent = arriving.recent.lock();
        let found = recent.iter().find(|(of, number, _)| (*of, *number) == (hash, piece));
        found.map(|(.., encoded)| encoded.clone())
    }

    async fn send_bytes(&self, requester: &mut Requester, digest: &Digest, mut offset: u64) -> io::Result<()> {
        let mut told = Instant::now();
        loop {
            let (has, images, named) = (self.has(digest), self.images.clone(), digest.clone());
            // Reopen on each read, because the download may have restarted in another file.
            let read = move || {
                let (file, is_whole) = images.open_blob(&named, offset)?;
                let bytes = file.metadata()?.len().saturating_sub(offset).min(PIECE_BYTES);
                let mut frame = Vec::with_capacity(bytes as usize);
                io::Read::read_to_end(&mut io::Read::take(file, bytes), &mut frame)?;
                io::Result::Ok((frame, is_whole))
            };
            let frame = match tokio::task::spawn_blocking(read).await? {
                Ok((frame, true)) if frame.is_empty() => return Ok(()),
                Ok((frame, _)) => frame,
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                Err(error) => return Err(error),
            };
            if frame.is_empty() && has == Availability::Nothing {
                return Err(io::ErrorKind::NotFound.into());
            }
            if frame.is_empty() && told.elapsed() < KEEPALIVE_INTERVAL {
                tokio::time::sleep(POLL).await;
                continue;
            }
            offset += frame.len() as u64;
            self.images.note_sent(digest);
            self.send(requester, frame.into()).await?;
            told = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_content::testing::{TestImage, TestRegistry};
    use engenho_content::{Credentials, Images, ImagesOptions};
    use revoada_core::key::SecretKey;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{Members, Peer, Socket};

    /// A cluster in which no member is trusted.
    struct Nodes(Vec<Peer>);

    impl Members for Nodes {
        fn peers(&self) -> Vec<Peer> {
            self.0.clone()
        }

        fn is_admitted(&self, _: &MemberId) -> bool {
            true
        }

        fn is_trusted(&self, _: &MemberId) -> bool {
            false
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn private_blob_is_refused_to_a_node_by_digest_and_by_hash() {
        let (dir, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let _stop = stop.clone().drop_guard();
        let start = async |seed: u8, peers: Vec<Peer>| {
            let (key, at) = (SecretKey::from_bytes(&[seed; 32]), |port| ([127, 0, 0, 1], port).into());
            let socket = Socket::bind(&key, at(0)).await.unwrap();
            let peer = Peer {
                id: key.member_id(),
                addresses: vec![at(socket.port())],
            };
            let options = ImagesOptions {
                reserve_bytes: 0,
                ..ImagesOptions::new(dir.path().join(seed.to_string()))
            };
            let exchange = Exchange::new(
                socket,
                Images::open(options).unwrap(),
                Arc::new(Nodes(peers)),
                stop.clone(),
            );
            tokio::spawn(exchange.clone().run());
            (exchange, peer)
        };
        let (holder, peer) = start(1, Vec::new()).await;
        let (node, _) = start(2, vec![peer]).await;
        let registry = TestRegistry::start().await.unwrap();
        let pull = async |seed, credentials| {
            let image = TestImage::noise(100_000, seed);
            let name = registry.push(&format!("app:{seed}"), &image);
            holder.images.pull(&name, credentials, None).await.unwrap();
            let digest = image.largest().0.clone();
            let _ = holder.start_hashing(digest.clone()).unwrap().await;
            (holder.known_hash(&digest).await.unwrap().unwrap(), digest)
        };
        let (public_hash, public) = pull(1, None).await;
        let (private_hash, private) = pull(2, Some(Credentials::RegistryToken("secret".to_owned()))).await;

        // Retry, because a busy machine may miss the connection timeout.
        let is_served = async |request: Request| {
            for _ in 0..30 {
                if let Ok(mut response) = node.request(holder.me(), &request).await {
                    // A denied request resets the stream.
                    return response.read_to_end(1 << 20).await.is_ok();
                }
            }
            panic!("failed to connect to the holder");
        };
        let bytes = |digest: &Digest| Request::Bytes {
            digest: digest.clone(),
            offset: 0,
        };
        let pieces = |digest: &Digest, hash| Request::Pieces {
            digest: digest.clone(),
            hash,
            first: 0,
        };
        assert!(is_served(bytes(&public)).await);
        assert!(is_served(pieces(&public, public_hash)).await);
        assert!(!is_served(bytes(&private)).await);
        assert!(!is_served(pieces(&private, private_hash)).await);
        assert!(!is_served(pieces(&public, private_hash)).await);
    }
}

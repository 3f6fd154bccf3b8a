//! Answers other members.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use engenho_content::{Digest, Image};
use iroh::endpoint::{Connection, RecvStream, SendStream};
use revoada_core::MemberId;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::binary::OWN_FILE;
use crate::exchange::Exchange;
use crate::plan::{Blake3, Has, Part, Way};
use crate::shelf::size_in;
use crate::wire::{self, Ask, Named, PIECE_BYTES};

/// Most handshakes at once, and how long one may take: until its end anybody may be behind it.
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// How often somebody who waits for bytes that are not here yet is told so.
const STILL_HERE: Duration = Duration::from_secs(1);
/// How often a file that grows is looked at.
const POLL: Duration = Duration::from_millis(20);

/// A smaller blob is hashed in no time.
const PREPARED_BYTES_MIN: u64 = 64 << 20;

/// Where an answer goes.
struct Asker {
    id: MemberId,
    stream: SendStream,
    is_answered: bool,
}

impl Drop for Asker {
    /// Half an answer must not look like a whole one, also when this member stops: it would be taken for a lie.
    fn drop(&mut self) {
        if !self.is_answered {
            let _ = self.stream.reset(1_u32.into());
        }
    }
}

impl Exchange {
    pub(crate) async fn accept(self: Arc<Self>) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        loop {
            let Some(incoming) = self.socket.accept().await else {
                // They would keep the old socket open.
                self.connections.lock().clear();
                self.socket.reopen().await;
                continue;
            };
            let Ok(handshake) = Arc::clone(&handshakes).try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            let exchange = Arc::clone(&self);
            self.spawn(async move {
                if let Ok(Ok(connection)) = timeout(HANDSHAKE_DEADLINE, incoming).await {
                    drop(handshake);
                    exchange.converse(connection).await;
                }
            });
        }
    }

    async fn converse(self: Arc<Self>, connection: Connection) {
        let id = MemberId(*connection.remote_id().as_bytes());
        while self.members.is_admitted(&id) {
            let Ok((stream, question)) = connection.accept_bi().await else {
                return;
            };
            let exchange = Arc::clone(&self);
            self.spawn(async move {
                let mut asker = Asker {
                    id,
                    stream,
                    is_answered: false,
                };
                match exchange.answer(&mut asker, question).await {
                    Ok(()) => asker.is_answered = true,
                    Err(error) => tracing::debug!(member = %id.short(), %error, "an answer about content ends early"),
                }
            });
        }
        tracing::debug!(key = %id.short(), "content is refused to a key that is not admitted");
        connection.close(1_u32.into(), b"not admitted");
    }

    fn admit(&self, asker: &Asker) -> io::Result<()> {
        if self.members.is_admitted(&asker.id) {
            Ok(())
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }

    /// Returns whether a member may have a blob. Others have to get it from the registry, which checks their credentials.
    fn may_have(&self, asker: &Asker, digest: &Digest) -> bool {
        self.members.is_trusted(&asker.id) || self.images.is_public(digest)
    }

    /// Fails unless a member may have the content with this hash. The digest that it asks under is only its own word.
    async fn admit_hash(&self, asker: &Asker, hash: Blake3) -> io::Result<()> {
        if self.members.is_trusted(&asker.id) {
            return Ok(());
        }
        let digests = self.shelf().await?.digests_of(hash).await?;
        match !digests.is_empty() && digests.iter().all(|digest| self.images.is_public(digest)) {
            true => Ok(()),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    async fn answer(self: &Arc<Self>, asker: &mut Asker, mut question: RecvStream) -> io::Result<()> {
        let ask = wire::read(&mut question).await?;
        self.admit(asker)?;
        match ask {
            Ask::Name { reference } => {
                let image = reference
                    .parse()
                    .ok()
                    .and_then(|reference| self.images.offer(&reference));
                wire::write(&mut asker.stream, &image.map(|image| self.describe(&image))).await
            }
            Ask::Blobs { digests, hash } => {
                let mut holdings = Vec::with_capacity(digests.len());
                for digest in digests {
                    holdings.push(match self.has(&digest) {
                        _ if !self.may_have(asker, &digest) => Has::Nothing,
                        Has::Whole(_) if hash => Has::Whole(self.hash_of(digest).await.unwrap_or(None)),
                        has => has,
                    });
                }
                wire::write(&mut asker.stream, &holdings).await
            }
            Ask::Pieces { digest, .. } | Ask::Bytes { digest, .. } if !self.may_have(asker, &digest) => {
                Err(io::ErrorKind::PermissionDenied.into())
            }
            Ask::Pieces { digest, hash, first } => self.send_pieces(asker, &digest, hash, first).await,
            Ask::Bytes { digest, offset } => self.send_bytes(asker, &digest, offset).await,
            Ask::Line { hash } => self.send_all(asker, &self.line(hash).await?[..]).await,
            Ask::Binary { send } => {
                wire::write(&mut asker.stream, &self.binary().await?).await?;
                match send {
                    true => self.send_all(asker, tokio::fs::File::open(OWN_FILE).await?).await,
                    false => Ok(()),
                }
            }
        }
    }

    async fn send_all(&self, asker: &mut Asker, mut from: impl AsyncRead + Unpin) -> io::Result<()> {
        loop {
            let mut frame = Vec::with_capacity(PIECE_BYTES as usize);
            if from.read_buf(&mut frame).await? == 0 {
                return Ok(());
            }
            self.send(asker, frame.into()).await?;
        }
    }

    pub(crate) fn describe(&self, image: &Image) -> Named {
        Named {
            manifest: image.manifest.clone(),
            platform: self.images.platform().to_string(),
            added_secs: image.added_secs,
            blobs: image.blobs().map(|(digest, bytes)| (digest.clone(), bytes)).collect(),
        }
    }

    pub(crate) fn has(&self, digest: &Digest) -> Has {
        // In this order: a blob is here before it is no longer wanted.
        let part = self.wanted.lock().get(digest).map(|arriving| *arriving.part.borrow());
        match part {
            _ if self.images.blob_path(digest).is_some() => Has::Whole(None),
            Some(part) if part.way == Way::Bytes => Has::Part(Part {
                bytes: self.images.partial_bytes(digest),
                ..part
            }),
            Some(part) => Has::Part(part),
            None => Has::Nothing,
        }
    }

    /// Works out the hashes of large layers that have come from outside of the cluster, which the first member to ask
    /// would have to wait for. What fails here is tried again then.
    pub async fn prepare(self: Arc<Self>, image: Arc<Image>) {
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
    }

    async fn known_hash(&self, digest: &Digest) -> io::Result<Option<Blake3>> {
        self.shelf().await?.hash_of(digest).await
    }

    /// The hash of a blob that is here; `None` while it is being worked out.
    async fn hash_of(self: &Arc<Self>, digest: Digest) -> io::Result<Option<Blake3>> {
        let known = self.known_hash(&digest).await?;
        if known.is_none() {
            self.start_hashing(digest);
        }
        Ok(known)
    }

    /// Unless that is under way, or the blob is not here. What it gives ends with the attempt.
    fn start_hashing(self: &Arc<Self>, digest: Digest) -> Option<oneshot::Receiver<()>> {
        let path = self.images.blob_path(&digest)?;
        if !self.hashing.lock().insert(digest.clone()) {
            return None;
        }
        let (exchange, (trying, tried)) = (Arc::clone(self), oneshot::channel());
        self.spawn(async move {
            let added = async { exchange.shelf().await?.add(&digest, &path).await }.await;
            drop(trying);
            if let Err(error) = added {
                tracing::warn!(%digest, %error, "a layer cannot be hashed; others get it as plain bytes");
                // Not again for those who are asking now.
                tokio::time::sleep(wire::FRAME_DEADLINE).await;
            }
            exchange.hashing.lock().remove(&digest);
        });
        Some(tried)
    }

    async fn send(&self, asker: &mut Asker, frame: Bytes) -> io::Result<()> {
        self.admit(asker)?;
        let bytes = frame.len() as u64;
        wire::write_frame(&mut asker.stream, frame).await?;
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    async fn send_pieces(&self, asker: &mut Asker, digest: &Digest, hash: Blake3, mut piece: u64) -> io::Result<()> {
        let mut arriving = self.wanted.lock().get(digest).map(|arriving| arriving.part.subscribe());
        let (shelf, mut is_here, first) = (self.shelf().await?, false, piece);
        loop {
            let offset = piece.saturating_mul(PIECE_BYTES);
            if let Some(arriving) = &mut arriving {
                // If it has ended or comes in another way, the shelf says whether the piece is there.
                let is_settled =
                    |part: &Part| part.way != Way::Undecided && (part.way != Way::Pieces(hash) || part.bytes > offset);
                while timeout(STILL_HERE, async { arriving.wait_for(is_settled).await.is_ok() })
                    .await
                    .is_err()
                {
                    self.send(asker, Bytes::new()).await?;
                }
            }
            if piece == first {
                self.admit_hash(asker, hash).await?;
            }
            let encoded = match self.recent(digest, hash, piece) {
                Some(encoded) => encoded,
                None => shelf.read(hash, piece).await?,
            };
            let size = size_in(&encoded).ok_or(io::ErrorKind::UnexpectedEof)?;
            // Pieces are found by their hash: the digest is only the asker's word.
            is_here = is_here || self.images.blob_path(digest).is_some();
            if is_here {
                self.images.note_sent(digest);
            }
            self.send(asker, encoded).await?;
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

    async fn send_bytes(&self, asker: &mut Asker, digest: &Digest, mut offset: u64) -> io::Result<()> {
        let mut told = Instant::now();
        loop {
            let (has, images, named) = (self.has(digest), self.images.clone(), digest.clone());
            // Opened anew each time: the download may have begun again in another file.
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
            if frame.is_empty() && has == Has::Nothing {
                return Err(io::ErrorKind::NotFound.into());
            }
            if frame.is_empty() && told.elapsed() < STILL_HERE {
                tokio::time::sleep(POLL).await;
                continue;
            }
            offset += frame.len() as u64;
            self.images.note_sent(digest);
            self.send(asker, frame.into()).await?;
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

    /// A cluster in which nobody is trusted.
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

        // Connecting has a deadline, which a busy machine may miss.
        let is_answered = async |ask: Ask| {
            for _ in 0..30 {
                if let Ok(mut answer) = node.ask(holder.me(), &ask).await {
                    // A refusal resets the stream.
                    return answer.read_to_end(1 << 20).await.is_ok();
                }
            }
            panic!("no connection");
        };
        let bytes = |digest: &Digest| Ask::Bytes {
            digest: digest.clone(),
            offset: 0,
        };
        let pieces = |digest: &Digest, hash| Ask::Pieces {
            digest: digest.clone(),
            hash,
            first: 0,
        };
        assert!(is_answered(bytes(&public)).await);
        assert!(is_answered(pieces(&public, public_hash)).await);
        assert!(!is_answered(bytes(&private)).await);
        assert!(!is_answered(pieces(&private, private_hash)).await);
        assert!(!is_answered(pieces(&public, private_hash)).await);
    }
}

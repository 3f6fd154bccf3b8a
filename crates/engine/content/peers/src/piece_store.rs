//! Piece store on iroh-blobs: BLAKE3 trees of complete blobs, and the pieces of blobs being downloaded.
//!
//! No blob is on disk twice: a blob from another source is only referenced, and a blob that arrived in pieces is hard
//! linked into the image store. A tag `whole/DIGEST` or `part/DIGEST` keeps an entry alive. Everything here can be
//! rebuilt.

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bao_tree::io::fsm::{ResponseDecoder, ResponseDecoderNext};
use bao_tree::io::{BaoContentItem, Leaf, Parent};
use bao_tree::{BaoTree, ChunkNum, ChunkRanges};
use bytes::Bytes;
use engenho_content::Digest;
use futures_util::{StreamExt, TryStreamExt};
use iroh_blobs::api::blobs::{AddPathOptions, BlobStatus, ImportMode};
use iroh_blobs::store::fs::FsStore;
use iroh_blobs::store::fs::options::{Options, PathOptions};
use iroh_blobs::store::{GcConfig, IROH_BLOCK_SIZE, ProtectOutcome};
use iroh_blobs::{BlobFormat, Hash};
use tokio::sync::Notify;

use crate::plan::Blake3;
use crate::wire::{FRAME_BYTES_MAX, PIECE_BYTES};

/// Delay of iroh-blobs' garbage collection of untagged entries.
const COLLECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum wait for an untagged entry to be collected.
const COLLECT_DEADLINE: Duration = Duration::from_secs(10);
/// Retention of the pieces of an interrupted pull.
const PART_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
const WHOLE: &str = "whole";
const PART: &str = "part";

/// Error of verifying or storing a piece.
pub(crate) enum PieceError {
    /// The piece does not match the BLAKE3 hash.
    HashMismatch,
    /// The piece belongs to a blob of another size. The manifest may be at fault.
    SizeMismatch,
    /// A local I/O error.
    Local(io::Error),
}

pub(crate) struct PieceStore {
    store: FsStore,
    paths: PathOptions,
    has_garbage: Arc<Notify>,
}

pub(crate) fn chunks(piece: u64) -> ChunkRanges {
    let begin = |piece: u64| ChunkNum::full_chunks(piece.saturating_mul(PIECE_BYTES));
    ChunkRanges::from(begin(piece)..begin(piece.saturating_add(1)))
}

/// A piece that was verified against its blob's BLAKE3 hash.
pub(crate) struct Piece {
    hash: Blake3,
    size: NonZeroU64,
    /// The nodes of the Merkle proof that no earlier piece includes.
    parents: Vec<Parent>,
    offset: u64,
    pub bytes: Bytes,
}

impl Piece {
    /// Verifies the output of a peer's [`PieceStore::read`], for a blob of `size` bytes.
    pub(crate) async fn verify(hash: Blake3, size: u64, number: u64, encoded: Bytes) -> Result<Self, PieceError> {
        let size = NonZeroU64::new(size)
            .filter(|_| size_in(&encoded) == Some(size))
            .ok_or(PieceError::SizeMismatch)?;
        let (tree, offset) = (BaoTree::new(size.get(), IROH_BLOCK_SIZE), number * PIECE_BYTES);
        let (mut parents, mut bytes) = (Vec::new(), Vec::with_capacity(encoded.len()));
        let mut decoder = ResponseDecoder::new(hash.into(), chunks(number), tree, encoded.slice(size_of::<u64>()..));
        while let ResponseDecoderNext::More((rest, item)) = decoder.next().await {
            match item.map_err(|_| PieceError::HashMismatch)? {
                BaoContentItem::Leaf(leaf) => bytes.extend_from_slice(&leaf.data),
                BaoContentItem::Parent(parent) if parent.node.chunk_range().start.to_bytes() < offset => {}
                BaoContentItem::Parent(parent) => parents.push(parent),
            }
            decoder = rest;
        }
        Ok(Self {
            hash,
            size,
            parents,
            offset,
            bytes: bytes.into(),
        })
    }
}

impl PieceStore {
    /// Opens the store, or recreates it if it is unreadable.
    pub(crate) async fn open(dir: &Path) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let has_garbage = Arc::new(Notify::new());
        has_garbage.notify_one();
        let mut options = Options::new(&dir);
        // Disable inlining: every blob must be a file.
        options.inline.max_data_inlined = 0;
        let asked = Arc::clone(&has_garbage);
        options.gc = Some(GcConfig {
            // The callback waits instead, so that an idle store has no timer.
            interval: Duration::ZERO,
            add_protected: Some(Arc::new(move |_| {
                let asked = Arc::clone(&asked);
                Box::pin(async move {
                    asked.notified().await;
                    tokio::time::sleep(COLLECT_DELAY).await;
                    ProtectOutcome::Continue
                })
            })),
        });
        let load = || FsStore::load_with_opts(dir.join("blobs.db"), options.clone());
        let store = match load().await {
            Ok(store) => store,
            Err(error) => {
                tracing::warn!(
                    dir = %dir.display(),
                    %error,
                    "failed to open the piece store; recreating it, and layer hashes will be recomputed"
                );
                tokio::fs::remove_dir_all(&dir).await?;
                load().await.map_err(io::Error::other)?
            }
        };
        Ok(Self {
            store,
            paths: options.path,
            has_garbage,
        })
    }

    pub(crate) async fn close(&self) {
        if let Err(error) = self.store.shutdown().await {
            tracing::debug!(%error, "failed to close the piece store");
        }
    }

    /// Returns the BLAKE3 hash of a complete blob, if it is known.
    pub(crate) async fn hash_of(&self, digest: &Digest) -> io::Result<Option<Blake3>> {
        let tag = self
            .store
            .tags()
            .get(format!("{WHOLE}/{digest}"))
            .await
            .map_err(io::Error::other)?;
        Ok(tag.map(|tag| *tag.hash.as_bytes()))
    }

    /// Returns the digests under which the content with this hash is kept, whole or in part.
    pub(crate) async fn digests_of(&self, hash: Blake3) -> io::Result<Vec<Digest>> {
        let tags = self.store.tags().list().await.map_err(io::Error::other)?;
        let tags = tags.try_collect::<Vec<_>>().await.map_err(io::Error::other)?;
        let tags = tags.iter().filter(|tag| *tag.hash.as_bytes() == hash);
        let names = tags.map(|tag| String::from_utf8_lossy(tag.name.as_ref()));
        Ok(names.filter_map(|name| name.split_once('/')?.1.parse().ok()).collect())
    }

    /// Hashes a blob and references it in place.
    pub(crate) async fn add(&self, digest: &Digest, path: &Path) -> io::Result<()> {
        let options = AddPathOptions {
            path: std::path::absolute(path)?,
            format: BlobFormat::Raw,
            mode: ImportMode::TryReference,
        };
        let added = self
            .store
            .add_path_with_opts(options)
            .with_named_tag(format!("{WHOLE}/{digest}"))
            .await;
        added.map(drop).map_err(io::Error::other)
    }

    /// Returns the file that a blob's pieces are written to.
    pub(crate) fn file(&self, hash: Blake3) -> PathBuf {
        self.paths.data_path(&hash.into())
    }

    /// Prepares to receive pieces. Returns the number of the first missing piece, and a guard that keeps the files
    /// open: iroh-blobs syncs and closes them whenever they are unused.
    pub(crate) async fn begin(&self, digest: &Digest, hash: Blake3, size: u64) -> io::Result<(u64, impl Send + use<>)> {
        let is_known = async || {
            self.store
                .status(hash)
                .await
                .map(|status| status != BlobStatus::NotFound)
                .map_err(io::Error::other)
        };
        if is_known().await? && !self.file(hash).exists() {
            // The entry refers to the file of an image that was just removed.
            self.forget(digest).await?;
            let collected = async {
                while is_known().await? {
                    tokio::time::sleep(COLLECT_DELAY / 10).await;
                }
                io::Result::Ok(())
            };
            tokio::time::timeout(COLLECT_DEADLINE, collected).await??;
        }
        self.store
            .tags()
            .set(format!("{PART}/{digest}"), Hash::from(hash))
            .await
            .map_err(io::Error::other)?;
        let mut open = Box::pin(self.store.observe(hash).stream().await.map_err(io::Error::other)?);
        let there = open
            .next()
            .await
            .ok_or_else(|| io::Error::other("failed to list the stored pieces of the blob"))?;
        let pieces = size.div_ceil(PIECE_BYTES);
        let missing = (0..pieces).find(|piece| !there.is_complete() && !chunks(*piece).is_subset(&there.ranges));
        Ok((missing.unwrap_or(pieces), open))
    }

    /// Returns a piece with its Merkle proof.
    pub(crate) async fn read(&self, hash: Blake3, piece: u64) -> io::Result<Bytes> {
        let mut encoded = Vec::with_capacity(FRAME_BYTES_MAX as usize);
        let export = self.store.export_bao(hash, chunks(piece));
        export.write(&mut encoded).await.map_err(io::Error::other)?;
        Ok(encoded.into())
    }

    /// Stores a piece. All earlier pieces must be stored. Passing it as one leaf takes one write instead of the 32 of
    /// its wire encoding.
    pub(crate) async fn write(&self, piece: Piece) -> io::Result<()> {
        let leaf = Leaf {
            offset: piece.offset,
            data: piece.bytes,
        };
        let import = self
            .store
            .import_bao(piece.hash, piece.size, piece.parents.len() + 1)
            .await?;
        for item in piece.parents.into_iter().map(Into::into).chain([leaf.into()]) {
            import.tx.send(item).await?;
        }
        drop(import.tx);
        import.rx.await?.map_err(io::Error::other)
    }

    /// Marks a blob as complete. The caller must have verified it against `digest`.
    pub(crate) async fn finish(&self, digest: &Digest, hash: Blake3, size: u64) -> io::Result<()> {
        // iroh-blobs drops the pieces of a blob that was completed by other means in the meantime.
        if self.file(hash).metadata()?.len() != size {
            return Err(io::Error::other("the piece file does not have the size of the blob"));
        }
        self.store
            .tags()
            .rename(format!("{PART}/{digest}"), format!("{WHOLE}/{digest}"))
            .await
            .map_err(io::Error::other)
    }

    /// Removes the complete and partial entries of a blob.
    pub(crate) async fn forget(&self, digest: &Digest) -> io::Result<()> {
        self.untag(format!("{PART}/{digest}").as_bytes()).await?;
        self.untag(format!("{WHOLE}/{digest}").as_bytes()).await
    }

    async fn untag(&self, name: &[u8]) -> io::Result<()> {
        self.store.tags().delete(name).await.map_err(io::Error::other)?;
        self.has_garbage.notify_one();
        Ok(())
    }

    /// Removes the entries of blobs that are neither wanted nor in the image store, and pieces that no pull will
    /// resume.
    pub(crate) async fn sweep(
        &self,
        is_wanted: impl Fn(&Digest) -> bool,
        is_here: impl Fn(&Digest) -> bool,
    ) -> io::Result<()> {
        let tags = self.store.tags().list().await.map_err(io::Error::other)?;
        for tag in tags.try_collect::<Vec<_>>().await.map_err(io::Error::other)? {
            let name = String::from_utf8_lossy(tag.name.as_ref());
            let is_recent = || {
                let written = self
                    .paths
                    .data_path(&tag.hash)
                    .metadata()
                    .and_then(|file| file.modified());
                written.is_ok_and(|written| written.elapsed().unwrap_or_default() < PART_AGE_MAX)
            };
            // The order matters: a blob is stored before it stops being wanted.
            let stays = match name.split_once('/').map(|(kind, digest)| (kind, digest.parse())) {
                Some((WHOLE, Ok(digest))) => is_wanted(&digest) || is_here(&digest),
                Some((PART, Ok(digest))) => is_wanted(&digest) || !is_here(&digest) && is_recent(),
                _ => false,
            };
            if !stays {
                self.untag(tag.name.as_ref()).await?;
                if name.starts_with(WHOLE) {
                    // iroh-blobs leaks the piece file of a blob that was completed by other means.
                    let _ = tokio::fs::remove_file(self.paths.data_path(&tag.hash)).await;
                }
            }
        }
        Ok(())
    }
}

/// Returns the blob size in the header of an encoded piece.
pub(crate) fn size_in(encoded: &[u8]) -> Option<u64> {
    encoded.first_chunk().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Copies a blob between two piece stores. Each piece is also tried with one byte flipped, and truncated at that
    /// byte.
    async fn pass_on(size: u64, at: prop::sample::Index) {
        let (dir, mut content) = (tempfile::tempdir().unwrap(), vec![0; size as usize]);
        bao_tree::blake3::Hasher::new().finalize_xof().fill(&mut content);
        let (digest, file) = (Digest::of(&content), dir.path().join("blob"));
        std::fs::write(&file, &content).unwrap();
        let open = async |name| PieceStore::open(&dir.path().join(name)).await.unwrap();
        let (from, to) = (open("from").await, open("to").await);
        from.add(&digest, &file).await.unwrap();
        let hash = from.hash_of(&digest).await.unwrap().unwrap();
        for number in 0..size.div_ceil(PIECE_BYTES) {
            let (first, _open) = to.begin(&digest, hash, size).await.unwrap();
            assert_eq!(first, number);
            let encoded = from.read(hash, number).await.unwrap();
            let (mut flipped, at) = (encoded.to_vec(), at.index(encoded.len()));
            flipped[at] ^= 1;
            for wrong in [flipped.into(), encoded.slice(..at)] {
                assert!(Piece::verify(hash, size, number, wrong).await.is_err());
            }
            let piece = Piece::verify(hash, size, number, encoded.clone()).await.ok().unwrap();
            to.write(piece).await.unwrap();
            assert!(to.read(hash, number).await.unwrap() == encoded);
        }
        to.finish(&digest, hash, size).await.unwrap();
        assert!(std::fs::read(to.file(hash)).unwrap() == content);
        tokio::join!(from.close(), to.close());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn only_valid_pieces_are_stored_and_forwarded_with_proofs(
            pieces in 0..5_u64,
            rest in prop_oneof![Just(PIECE_BYTES), 1..20_000_u64, 1..PIECE_BYTES],
            at: prop::sample::Index,
        ) {
            tokio::runtime::Runtime::new().unwrap().block_on(pass_on(pieces * PIECE_BYTES + rest, at));
        }
    }
}

//! The image store's side of peer-to-peer transfer: other members as a source, and access to local blobs for serving
//! them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use foundation::ordered::Order;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::digest::Digest;
use crate::images::{Images, Inner};
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::platform::Platform;
use crate::reference::{Reference, Version};
use crate::source::{BlobStream, Source, SourceError};
use crate::store::records::Image;
use crate::tags::{SurveyScope, TagSurvey};

/// Other members that may have the content of a pull. Lookups and transfers must fail quickly, because the registry is
/// tried next.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Returns each peer's [answer](Images::answer) to a question about signatures or a tag.
    async fn ask(&self, question: &str) -> Vec<Vec<u8>>;

    /// Returns each peer's [answer](Images::answer) to a question about its image for a tag or repo digest.
    async fn survey(&self, reference: &Reference, question: &str, scope: SurveyScope) -> TagSurvey;

    /// Advertises to peers that this member is downloading a blob, until the returned guard is dropped.
    fn want(&self, digest: &Digest) -> Box<dyn Send + Sync>;

    /// Fetches a [wanted](Peers::want) blob that some peer has completely. The returned file is verified against
    /// `digest`, is on the store's file system, and exists while the blob is wanted. `report` receives the number of
    /// bytes fetched so far.
    async fn fetch(&self, digest: &Digest, size: u64, report: &(dyn Fn(u64) + Sync)) -> Option<PathBuf>;

    /// Returns the file that [`Peers::fetch`] is writing sequentially.
    async fn arriving(&self, digest: &Digest) -> Option<PathBuf>;

    /// Streams the unverified bytes of a blob from `offset`, from a peer that has the blob or is further along in
    /// downloading it.
    async fn stream(&self, digest: &Digest, offset: u64) -> Option<BoxStream<'static, io::Result<Bytes>>>;

    /// Completes when the source of a wanted blob, a [stream](Peers::stream) or a registry, should be chosen again:
    /// another member downloads from the same source and can forward the blob.
    async fn until_too_far_ahead(&self, digest: &Digest);

    /// Waits longer for the peers that timed out after `since`, once all other sources have failed. Returns true if any
    /// of them responds. Later requests to those get a longer timeout.
    async fn wait_for_slow_peers(&self, _since: Instant) -> bool {
        false
    }
}

/// Counters of layer bytes by origin, since the store was opened.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Bytes from other members.
    pub peers: AtomicU64,
    /// Bytes from registries and mirrors.
    pub registries: AtomicU64,
    /// Bytes that were already stored.
    pub local: AtomicU64,
    /// Number of downloads that failed verification.
    pub wrong: AtomicU64,
}

impl Traffic {
    pub(crate) fn count(&self, source: &dyn Source, bytes: usize) {
        let counter = if source.is_peer() {
            &self.peers
        } else {
            &self.registries
        };
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The blobs of running pulls that use no pod credentials.
#[derive(Default)]
pub(crate) struct PublicPulls(parking_lot::Mutex<Vec<Weak<BTreeSet<Digest>>>>);

impl PublicPulls {
    /// Registers the blobs of an image until the returned value is dropped.
    pub(crate) fn add(&self, image: &Image) -> Arc<BTreeSet<Digest>> {
        let blobs = Arc::new(image.blobs().map(|(digest, _)| digest.clone()).collect());
        let mut pulls = self.0.lock();
        pulls.retain(|pull| pull.strong_count() > 0);
        pulls.push(Arc::downgrade(&blobs));
        blobs
    }

    fn contains(&self, digest: &Digest) -> bool {
        let pulls = self.0.lock();
        pulls
            .iter()
            .filter_map(Weak::upgrade)
            .any(|blobs| blobs.contains(digest))
    }
}

/// Presents all peers as one [`Source`].
pub(crate) struct PeerSource {
    pub(crate) peers: Arc<dyn Peers>,
    /// The digest that peers resolved the pull's reference to.
    pub(crate) named: Option<Digest>,
}

/// Returns the error that means no peer is left to try.
pub(crate) fn no_peer_left() -> SourceError {
    SourceError::Failed("no other member has the content".to_owned())
}

#[async_trait]
impl Source for PeerSource {
    fn name(&self) -> &str {
        "another member"
    }

    fn is_peer(&self) -> bool {
        true
    }

    async fn digest(&self, version: &Version) -> Result<Option<Digest>, SourceError> {
        Ok(match version {
            Version::Tag(_) => self.named.clone(),
            Version::Digest(digest) => Some(digest.clone()),
        })
    }

    async fn manifest(&self, version: &Version) -> Result<Vec<u8>, SourceError> {
        let digest = self.digest(version).await?.ok_or_else(no_peer_left)?;
        let (mut document, mut pieces) = (Vec::new(), self.blob(&digest, 0).await?.pieces);
        while document.len() as u64 <= MANIFEST_BYTES_MAX
            && let Some(piece) = pieces.next().await
        {
            document.extend_from_slice(&piece?);
        }
        match document.len() as u64 <= MANIFEST_BYTES_MAX && digest.matches(&document) {
            true => Ok(document),
            false => Err(SourceError::Failed(format!(
                "manifest from another member does not match digest {digest}"
            ))),
        }
    }

    async fn blob(&self, digest: &Digest, offset: u64) -> Result<BlobStream, SourceError> {
        let pieces = self.peers.stream(digest, offset).await.ok_or_else(no_peer_left)?;
        let pieces = pieces
            .map_err(|error| SourceError::Failed(format!("another member: {error}")))
            .boxed();
        Ok(BlobStream { offset, pieces })
    }
}

impl Inner {
    pub(crate) fn offer(&self, reference: &Reference) -> Option<Arc<Image>> {
        let records = self.store.records();
        // An image pulled through an index has only the index's digest among its repo digests.
        let by_document = || {
            let Version::Digest(digest) = reference.version() else {
                return None;
            };
            let repository = format!("{}@", reference.name());
            let found = records.find(&digest.to_string());
            found.filter(|image| image.digests.iter().any(|name| name.starts_with(&repository)))
        };
        let found = records.find(&reference.to_string()).or_else(by_document);
        found.filter(|image| !image.private).cloned()
    }
}

impl Images {
    /// Makes later pulls use `peers` for as long as the weak reference is alive. Only the first call has an effect.
    pub fn share_with(&self, peers: Weak<dyn Peers>) {
        let _ = self.0.peers.set(peers);
    }

    /// Returns the image for `reference` if it may be shared by name, that is, if it was pulled without pod
    /// credentials.
    pub fn offer(&self, reference: &Reference) -> Option<Arc<Image>> {
        self.0.offer(reference)
    }

    /// Returns true if a blob belongs to an image, stored or being pulled, that needed no pod credentials.
    pub fn is_public(&self, digest: &Digest) -> bool {
        let has_it = |image: &Arc<Image>| !image.private && image.blobs().any(|(blob, _)| blob == digest);
        // The order matters: an image is stored before its pull ends.
        (self.0.public_pulls.contains(digest) && !self.is_private(digest))
            || self.0.store.records().images.values().any(has_it)
    }

    /// Records that part of a blob was sent to another member.
    pub fn note_sent(&self, digest: &Digest) {
        self.0.store.sent.lock().insert(digest.clone(), Instant::now());
    }

    /// Returns the IDs of the images that other members fetched from within `time`. This member may be their only
    /// source for the rest. A blob that several images share is attributed to the newest.
    pub fn sent_within(&self, time: Duration) -> BTreeSet<Digest> {
        let mut recent = self.0.store.sent.lock().clone();
        recent.retain(|_, at| at.elapsed() < time);
        let mut images: Vec<_> = self.0.store.records().images.values().cloned().collect();
        images.order_by_key(|image| image.added_secs);
        let mut ids = BTreeSet::new();
        for image in images.iter().rev() {
            for (blob, _) in image.blobs() {
                if recent.remove(blob).is_some() {
                    ids.insert(image.id.clone());
                }
            }
        }
        ids
    }

    /// Returns the platform of the store's images.
    pub fn platform(&self) -> &Platform {
        &self.0.options.platform
    }

    /// Returns the transfer counters.
    pub fn traffic(&self) -> &Traffic {
        &self.0.store.traffic
    }

    /// Returns the path of a blob, if it is completely stored.
    pub fn blob_path(&self, digest: &Digest) -> Option<PathBuf> {
        Some(self.0.store.blobs.path(digest)).filter(|path| path.is_file())
    }

    /// Returns the number of bytes in a blob's partial download.
    pub fn partial_bytes(&self, digest: &Digest) -> u64 {
        self.0
            .store
            .blobs
            .partial(digest)
            .metadata()
            .map_or(0, |found| found.len())
    }

    /// Opens a blob at `offset`. The flag is true if the blob is complete. An incomplete file is unverified and may
    /// grow.
    pub fn open_blob(&self, digest: &Digest, offset: u64) -> io::Result<(File, bool)> {
        let whole = self.blob_path(digest);
        let is_whole = whole.is_some();
        let mut file = File::open(whole.unwrap_or_else(|| self.0.store.blobs.partial(digest)))?;
        file.seek(SeekFrom::Start(offset))?;
        Ok((file, is_whole))
    }
}

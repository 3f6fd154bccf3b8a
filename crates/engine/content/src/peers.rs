//! Other machines as a source of images, and this one as a source for them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::digest::Digest;
use crate::images::Images;
use crate::manifest::MANIFEST_BYTES_MAX;
use crate::platform::Platform;
use crate::reference::{Reference, Version};
use crate::source::{Arriving, Source, SourceError};
use crate::store::records::Image;

/// Machines that may have what a pull needs. None of this may take long to say no: the registry is next.
#[async_trait]
pub trait Peers: Send + Sync {
    /// The manifest or index that a name stands for among them, see [`Images::offer`].
    async fn resolve(&self, reference: &Reference) -> Option<Digest>;

    /// Lets them know that this machine is getting a blob, until the result is dropped.
    fn want(&self, digest: &Digest) -> Box<dyn Send + Sync>;

    /// Gets a blob that is [wanted](Peers::want) and that one of them has whole. The file has been verified against `digest`,
    /// is on the store's file system, and stays while the blob is wanted. `report` is told how many bytes there are.
    async fn fetch(&self, digest: &Digest, size: u64, report: &(dyn Fn(u64) + Sync)) -> Option<PathBuf>;

    /// The file that [`Peers::fetch`] is writing, from its beginning on.
    async fn arriving(&self, digest: &Digest) -> Option<PathBuf>;

    /// The bytes of a blob from `offset` on, unverified, from one that has it or is further with getting it.
    async fn stream(&self, digest: &Digest, offset: u64) -> Option<BoxStream<'static, io::Result<Bytes>>>;

    /// Ends if a wanted blob that is coming as a [stream](Peers::stream), or from a registry, should be asked for anew: another
    /// machine gets it from the same sender, and can pass it on.
    async fn until_too_far_ahead(&self, digest: &Digest);
}

/// Where the bytes of layers came from since the start.
#[derive(Debug, Default)]
pub struct Traffic {
    /// From other machines.
    pub peers: AtomicU64,
    /// From registries and their mirrors.
    pub registries: AtomicU64,
    /// They were here already.
    pub local: AtomicU64,
    /// How often what came was not what it was named.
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

/// The blobs of the running pulls that have no credentials of a pod.
#[derive(Default)]
pub(crate) struct PublicPulls(parking_lot::Mutex<Vec<Weak<BTreeSet<Digest>>>>);

impl PublicPulls {
    /// Lists the blobs of an image until the result is dropped.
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

/// All peers as one source.
pub(crate) struct PeerSource {
    pub(crate) peers: Arc<dyn Peers>,
    /// What the name of the pull stands for.
    pub(crate) named: Option<Digest>,
}

/// What peers fail with when none of them is left to ask.
pub(crate) fn nobody() -> SourceError {
    SourceError::Failed("no other member has it".to_owned())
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
        let digest = self.digest(version).await?.ok_or_else(nobody)?;
        let (mut document, mut pieces) = (Vec::new(), self.blob(&digest, 0).await?.pieces);
        while document.len() as u64 <= MANIFEST_BYTES_MAX
            && let Some(piece) = pieces.next().await
        {
            document.extend_from_slice(&piece?);
        }
        match document.len() as u64 <= MANIFEST_BYTES_MAX && digest.names(&document) {
            true => Ok(document),
            false => Err(SourceError::Failed(format!(
                "another member sends something else than {digest}"
            ))),
        }
    }

    async fn blob(&self, digest: &Digest, offset: u64) -> Result<Arriving, SourceError> {
        let pieces = self.peers.stream(digest, offset).await.ok_or_else(nobody)?;
        let pieces = pieces
            .map_err(|error| SourceError::Failed(format!("another member: {error}")))
            .boxed();
        Ok(Arriving { offset, pieces })
    }
}

impl Images {
    /// Has pulls ask these from now on, as long as they are there. Only the first call counts.
    pub fn share_with(&self, peers: Weak<dyn Peers>) {
        let _ = self.0.peers.set(peers);
    }

    /// The image of this name, if anybody may have it who knows the name: it was not pulled with a pod's credentials.
    pub fn offer(&self, reference: &Reference) -> Option<Arc<Image>> {
        // What came by an index has only the index's digest among its names.
        let by_document = || {
            let Version::Digest(digest) = reference.version() else {
                return None;
            };
            let repository = format!("{}@", reference.name());
            self.find(&digest.to_string())
                .filter(|image| image.digests.iter().any(|name| name.starts_with(&repository)))
        };
        self.find(&reference.to_string())
            .or_else(by_document)
            .filter(|image| !image.private)
    }

    /// Returns whether a blob belongs to an image, stored or being pulled, that needed no credentials of a pod.
    pub fn is_public(&self, digest: &Digest) -> bool {
        let has_it = |image: &Arc<Image>| !image.private && image.blobs().any(|(blob, _)| blob == digest);
        // In this order: an image is stored before its pull ends.
        self.0.public_pulls.contains(digest) || self.0.store.records().images.values().any(has_it)
    }

    /// Notes that a part of a blob has gone to another machine.
    pub fn note_sent(&self, digest: &Digest) {
        self.0.store.sent.lock().insert(digest.clone(), Instant::now());
    }

    /// Ids of the images that other machines have fetched from in this last while: they may have nobody else to ask for the
    /// rest. Of several images with the same blob it is the newest.
    pub fn sent_within(&self, time: Duration) -> BTreeSet<Digest> {
        let mut recent = self.0.store.sent.lock().clone();
        recent.retain(|_, at| at.elapsed() < time);
        let mut images: Vec<_> = self.0.store.records().images.values().cloned().collect();
        images.sort_by_key(|image| image.added_secs);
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

    /// What its images run on.
    pub fn platform(&self) -> &Platform {
        &self.0.options.platform
    }

    /// Where the bytes of layers came from.
    pub fn traffic(&self) -> &Traffic {
        &self.0.store.traffic
    }

    /// The file of a blob, if it is here and whole.
    pub fn blob_path(&self, digest: &Digest) -> Option<PathBuf> {
        Some(self.0.store.blobs.path(digest)).filter(|path| path.is_file())
    }

    /// How many bytes of a blob a download has brought so far.
    pub fn partial_bytes(&self, digest: &Digest) -> u64 {
        self.0
            .store
            .blobs
            .partial(digest)
            .metadata()
            .map_or(0, |found| found.len())
    }

    /// A blob from `offset` on, and whether it is whole. If it is not, the file may grow, and is not verified.
    pub fn open_blob(&self, digest: &Digest, offset: u64) -> io::Result<(File, bool)> {
        let whole = self.blob_path(digest);
        let is_whole = whole.is_some();
        let mut file = File::open(whole.unwrap_or_else(|| self.0.store.blobs.partial(digest)))?;
        file.seek(SeekFrom::Start(offset))?;
        Ok((file, is_whole))
    }
}

//! Image pull from peers, mirrors and the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use foundation::task;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::download::{DownloadError, download};
use crate::error::ContentError;
use crate::images::{Images, Inner};
use crate::manifest::{self, Layer, Manifest};
use crate::meter::ProgressMeter;
use crate::peers::{PeerSource, Peers};
use crate::platform::Platform;
use crate::private_layers;
use crate::reference::{Reference, Version};
use crate::registry::Registry;
use crate::registry::credentials::Credentials;
use crate::registry::endpoints::endpoints;
use crate::slow_peers::{RECHECK, until_slow};
use crate::source::{Source, SourceError};
use crate::store::now_secs;
use crate::store::records::{Image, Origin, Purpose};
use crate::tags::Resolution;
use crate::unpack::growing::{self, GrowingBlob};
use crate::unpack::tree::check_free_space;

/// Maximum number of concurrent layer downloads of one image. `downloads_max` limits the total across pulls.
const CONCURRENT_LAYERS_MAX: usize = 16;
/// Minimum size of a layer that is unpacked while it downloads. Smaller layers are unpacked afterwards.
const STREAMING_UNPACK_BYTES_MIN: u64 = 1 << 20;
/// Maximum nesting depth of image indexes.
const INDEXES_MAX: usize = 4;

/// Time for the first response of a registry that may not exist, such as the one in the name of an imported image.
pub(crate) const REGISTRY_HEAD_START: Duration = Duration::from_secs(3);

/// Number of attempts to fetch one manifest, index or config from peers.
const DOCUMENT_TRIES: usize = 3;
/// Maximum number of times that a failed pull restarts because a peer that timed out proves to be reachable.
const RESTARTS_MAX: usize = 2;

/// Progress of a pull or import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Total bytes to download, including those of an interrupted pull. 0 until the total is known.
    pub bytes: u64,
    /// Bytes downloaded so far.
    pub bytes_done: u64,
    /// Number of layers in the image.
    pub layers: u32,
    /// Number of layers unpacked so far.
    pub layers_done: u32,
}

pub(crate) type PullResult = Result<Arc<Image>, ContentError>;

/// Runs a pull on the store's own threads, if it has any, until the result is dropped.
pub(crate) fn on_image_threads(inner: &Inner, work: BoxFuture<'static, PullResult>) -> BoxFuture<'static, PullResult> {
    match &inner.options.threads {
        Some(threads) => AbortOnDropHandle::new(task::isolated("image pull", work).spawn_on(threads))
            .map(|ended| ended.map_err(|error| ContentError::Interrupted(error.to_string()))?)
            .boxed(),
        None => work,
    }
}

/// Pulls a resolved tag from other members only.
pub(crate) fn from_members(
    inner: Arc<Inner>,
    tag: Reference,
    resolution: Resolution,
) -> BoxFuture<'static, PullResult> {
    let pull = Pull::new(inner.clone(), tag, resolution, Vec::new());
    on_image_threads(&inner, async move { pull.run().await }.boxed())
}

pub(crate) async fn pull(
    inner: Arc<Inner>,
    reference: Reference,
    credentials: Option<Credentials>,
    progress: watch::Sender<Progress>,
) -> PullResult {
    let name = reference.to_string();
    let mut restarts = 0;
    let image = loop {
        let started = Instant::now();
        let pull = Pull::begin(inner.clone(), reference.clone(), credentials.clone(), progress.clone()).await?;
        let error = match pull.run().await {
            Ok(image) => break image,
            Err(error) => error,
        };
        if restarts == RESTARTS_MAX || !pull.missed_slow_peer(&error, started).await {
            return Err(error);
        }
        tracing::info!(name, %error, "failed to pull image while a member was slow; retrying with a longer timeout");
        progress.send_replace(Progress::default());
        restarts += 1;
    };
    tracing::info!(name, id = %image.id, bytes = progress.borrow().bytes, "pulled image");
    Ok(image)
}

/// Resolves a reference to its manifest or index, without pulling the image.
pub(crate) async fn document(inner: Arc<Inner>, reference: Reference) -> Result<(Digest, Vec<u8>), ContentError> {
    let pull = Pull::begin(inner, reference, None, watch::Sender::default()).await?;
    let document = pull.document(pull.reference.version()).await?;
    pull.inner
        .tag_observers
        .note(&pull.reference, pull.resolution.source(&document.0));
    Ok(document)
}

/// Returns the mirrors and the registry, in the order in which they are tried.
pub(crate) async fn sources(
    inner: &Inner,
    reference: &Reference,
    credentials: Option<Credentials>,
) -> Result<Vec<Arc<dyn Source>>, ContentError> {
    let endpoints = endpoints(reference.registry(), &inner.registries.read(), credentials.as_ref());
    let reference = reference.clone();
    // Creating a client reads the trusted CA certificates from disk.
    blocking(move |_| {
        let (mut sources, mut errors) = (Vec::<Arc<dyn Source>>::new(), Vec::new());
        for endpoint in endpoints {
            match Registry::new(endpoint, reference.repository()) {
                Ok(registry) => sources.push(Arc::new(registry)),
                Err(error) => errors.push(error),
            }
        }
        match sources.is_empty() {
            true => Err(pull_error(&reference, errors)),
            false => {
                for error in errors {
                    tracing::warn!(%error, "failed to create registry client; skipping this endpoint");
                }
                Ok(sources)
            }
        }
    })
    .await
}

/// State of one pull.
struct Pull {
    inner: Arc<Inner>,
    /// Sources of manifests, indexes and configs, and fallback for layers.
    sources: Vec<Arc<dyn Source>>,
    /// Tried for layers before `sources`.
    peers: Option<Arc<dyn Peers>>,
    /// True if the caller supplied credentials.
    private: bool,
    resolution: Resolution,
    reference: Reference,
    progress: watch::Sender<Progress>,
}

/// The image manifest for this node's platform, and the documents through which the reference resolved to it.
struct ResolvedImage {
    /// See [`UnvalidatedImage::is_listed`].
    is_listed: bool,
    manifest: Digest,
    image: Box<oci_spec::image::ImageManifest>,
    /// Digest of the top-level manifest or index.
    first: Digest,
    documents: BTreeMap<Digest, Vec<u8>>,
}

impl Pull {
    async fn begin(
        inner: Arc<Inner>,
        reference: Reference,
        credentials: Option<Credentials>,
        progress: watch::Sender<Progress>,
    ) -> Result<Pull, ContentError> {
        let private = credentials.is_some();
        let mut sources = sources(&inner, &reference, credentials).await?;
        let resolution = Box::pin(inner.resolve(&reference, &mut sources)).await;
        Ok(Pull {
            private,
            progress,
            ..Pull::new(inner, reference, resolution, sources)
        })
    }

    fn new(inner: Arc<Inner>, reference: Reference, resolution: Resolution, mut sources: Vec<Arc<dyn Source>>) -> Pull {
        if let (Some(peers), named @ Some(_)) = (inner.peers(), resolution.choice.manifest.clone()) {
            let source: Arc<dyn Source> = Arc::new(PeerSource { peers, named });
            sources.splice(..0, vec![source; DOCUMENT_TRIES]);
        }
        Pull {
            peers: inner.peers(),
            inner,
            sources,
            private: false,
            resolution,
            reference,
            progress: watch::Sender::default(),
        }
    }

    async fn keep(&self, mut image: Image, top: &Digest) -> PullResult {
        let is_tag = matches!(self.reference.version(), Version::Tag(_));
        match &self.resolution.choice.manifest {
            Some(manifest) if manifest == top || !is_tag => {
                image.restricted = self.resolution.audience.is_some();
                image.add_namespaces(self.resolution.audience.iter().flatten().cloned());
            }
            // The registry has served the image, which opens it unless that took a pod's credentials.
            _ => image.restricted &= self.private,
        }
        Box::pin(
            self.inner
                .keep_pulled(image, &self.reference, top, &self.resolution, self.private),
        )
        .await
    }

    /// Returns true if the pull failed for lack of a source, and a peer that it skipped after a timeout is reachable.
    async fn missed_slow_peer(&self, error: &ContentError, started: Instant) -> bool {
        // A registry may answer with any of these for an imported image.
        let lacks_source = matches!(
            error,
            ContentError::Unavailable { .. } | ContentError::NotFound { .. } | ContentError::Unauthorized { .. }
        );
        match &self.peers {
            Some(peers) if lacks_source => peers.wait_for_slow_peers(started).await,
            _ => false,
        }
    }

    async fn run(&self) -> PullResult {
        if let Some(image) = self.known().await? {
            return Ok(image);
        }
        let found = self.find().await?;
        Images(self.inner.clone()).copy_signatures(found.first.clone());
        let (config, config_size) = manifest::config_of(&found.image).map_err(|reason| self.invalid_image(reason))?;
        // Never read the config from the store: fetching it proves access to the image, whose other blobs may be stored
        // already.
        let content = self.config(&config, config_size).await?;
        let draft = UnvalidatedImage {
            name: self.reference.to_string(),
            manifest: &found.image,
            digest: found.manifest,
            documents: found
                .documents
                .iter()
                .map(|(digest, document)| (digest.clone(), document.len() as u64))
                .collect(),
            config: &content,
            is_listed: found.is_listed,
        };
        let mut image = draft.read(&self.inner.options.platform)?;
        self.name(&mut image, &found.first);
        image.private = self.private;
        let foreign = private_layers::foreign(&self.inner, &image, &self.reference);
        let checked = Box::pin(self.check_access(&foreign)).await?;
        if self.resolution.choice.manifest.is_none() {
            for layer in Box::pin(private_layers::restricted_on_peers(&self.inner, &image)).await {
                Box::pin(self.check_layer(&layer)).await?;
            }
        }
        let _public = (!self.private).then(|| self.inner.public_pulls.add(&image));

        let store = &self.inner.store;
        let claim = store.claim(content_digests(&image));
        let (writer, mut documents) = (store.clone(), found.documents);
        documents.insert(config, content);
        blocking(move |_| {
            let mut documents = documents.iter();
            documents.try_for_each(|(digest, document)| writer.blobs.write(digest, document))
        })
        .await?;
        // The same image is stored with different compression, so reuse its layers.
        if let Some((same, _claim)) = self.inner.claim_image(&image.id) {
            let mut same = (*same).clone();
            same.documents.extend(image.documents);
            self.name(&mut same, &found.first);
            self.inner.unpack_all(&same, &ProgressMeter::default()).await?;
            return self.keep(same, &found.first).await;
        }
        let private_pulls = &self.inner.private_pulls;
        let private = (self.private).then(|| private_pulls.add(&image, |blob| store.blobs.has(blob)));
        let mut marker = None;
        let stored = async {
            self.ensure_free_space(&image).await?;
            if let Some(private) = private.clone() {
                let store = store.clone();
                marker = Some(blocking(move |_| store.mark_private(&private)).await?);
            }
            self.layers(&image, &checked).await
        };
        if let Err(error) = stored.await {
            drop(claim);
            return Err(self.inner.abandon(&image, error).await);
        }
        let image = self.keep(image, &found.first).await?;
        if let (Some(private), Some(marker)) = (&private, marker) {
            private_pulls.finish(private);
            // A marker that stays removes nothing that an image needs.
            let _ = tokio::fs::remove_file(marker).await;
        }
        Ok(image)
    }

    /// Fails unless a source of this pull has each of the layers whose blob is stored. Returns those layers' digests.
    async fn check_access(&self, layers: &[Layer]) -> Result<BTreeSet<Digest>, ContentError> {
        let mut checked = BTreeSet::new();
        for layer in layers {
            if self.inner.store.blobs.has(&layer.blob) {
                self.check_layer(layer).await?;
                checked.insert(layer.blob.clone());
            }
        }
        Ok(checked)
    }

    /// Fails unless a source of this pull has the layer.
    async fn check_layer(&self, layer: &Layer) -> Result<(), ContentError> {
        let mut errors = Vec::new();
        for source in &self.sources {
            match private_layers::check_source(&**source, layer).await {
                Ok(()) => return Ok(()),
                Err(error) => errors.push(error),
            }
        }
        Err(pull_error(&self.reference, errors))
    }

    /// Returns the stored image if the reference resolves to a digest that was pulled from this repository before. The
    /// request that resolves it also checks the permission to pull.
    async fn known(&self) -> Result<Option<Arc<Image>>, ContentError> {
        for source in &self.sources {
            let resolved = match &self.resolution.registry {
                Some(digest) if !source.is_peer() => Ok(Some(digest.clone())),
                _ => source.digest(self.reference.version()).await,
            };
            if let Ok(Some(digest)) = resolved {
                let name = self.reference.at(&digest).to_string();
                let known = self.inner.store.records().find(&name).map(|image| image.id.clone());
                let Some((image, _claim)) = known.and_then(|id| self.inner.claim_image(&id)) else {
                    return Ok(None);
                };
                let mut image = (*image).clone();
                self.name(&mut image, &digest);
                image.private &= self.private;
                self.inner.unpack_all(&image, &ProgressMeter::default()).await?;
                return self.keep(image, &digest).await.map(Some);
            }
        }
        Ok(None)
    }

    fn name(&self, image: &mut Image, digest: &Digest) {
        let origin = match self.sources.iter().any(|source| source.is_peer()) {
            true => Origin::Peer,
            false => Origin::Registry,
        };
        for reference in [self.reference.to_string(), self.reference.at(digest).to_string()] {
            // A reference without an origin may have been imported, and a peer's copy may stem from it.
            let is_known = image.names.contains(&reference) || image.digests.contains(&reference);
            if origin == Origin::Registry || !is_known {
                image.add_origin(reference, origin);
            }
        }
        image.digests.insert(self.reference.at(digest).to_string());
        if matches!(self.reference.version(), Version::Tag(_)) {
            image.names.insert(self.reference.to_string());
        }
        image.used_secs = now_secs();
    }

    /// Resolves the reference through any indexes to one image manifest.
    async fn find(&self) -> Result<ResolvedImage, ContentError> {
        let mut version = self.reference.version().clone();
        let (mut first, mut documents, mut is_listed) = (None, BTreeMap::new(), false);
        for _ in 0..=INDEXES_MAX {
            let (digest, document) = self.document(&version).await?;
            let parsed = Manifest::parse(&document);
            documents.insert(digest.clone(), document);
            let first = first.get_or_insert_with(|| digest.clone());
            match parsed.map_err(|reason| self.invalid_image(reason))? {
                Manifest::Image(image) => {
                    return Ok(ResolvedImage {
                        manifest: digest,
                        image,
                        first: first.clone(),
                        documents,
                        is_listed,
                    });
                }
                Manifest::Index(index) => {
                    let host = &self.inner.options.platform;
                    let entry = manifest::choose(&index, host)
                        .map_err(|offered| no_matching_platform(host, self.reference.to_string(), &offered))?;
                    is_listed = entry.platform().is_some();
                    version = Version::Digest(manifest::digest_of(entry).map_err(|reason| self.invalid_image(reason))?);
                }
            }
        }
        Err(self.invalid_image(format!("image indexes are nested more than {INDEXES_MAX} levels deep")))
    }

    fn invalid_image(&self, reason: String) -> ContentError {
        ContentError::InvalidImage {
            name: self.reference.to_string(),
            reason,
        }
    }

    /// Fetches a manifest or index from the first source whose content matches the digest.
    async fn document(&self, version: &Version) -> Result<(Digest, Vec<u8>), ContentError> {
        let mut refusals = SourceFailures::default();
        for source in &self.sources {
            let document = source.manifest(version).await;
            let expected = match version {
                Version::Tag(_) => document.as_deref().map_or_else(|_| Digest::of(b""), Digest::of),
                Version::Digest(digest) => digest.clone(),
            };
            if let Some(document) = refusals.check(&**source, &expected, document) {
                return Ok((expected, document));
            }
        }
        Err(refusals.into_error(&self.reference))
    }

    /// Fetches the image config from the first source whose content matches the digest.
    async fn config(&self, digest: &Digest, size: u64) -> Result<Vec<u8>, ContentError> {
        let mut refusals = SourceFailures::default();
        for source in &self.sources {
            let read = async {
                let (mut content, mut pieces) = (Vec::new(), source.blob(digest, 0).await?.pieces);
                while let Some(piece) = pieces.next().await {
                    content.extend_from_slice(&piece?);
                    if content.len() as u64 >= size {
                        break;
                    }
                }
                Ok::<_, SourceError>(content)
            };
            if let Some(content) = refusals.check(&**source, digest, read.await) {
                return Ok(content);
            }
        }
        Err(refusals.into_error(&self.reference))
    }

    /// Downloads a blob unless it is already stored.
    async fn fetch(&self, digest: &Digest, size: u64, report: &(dyn Fn(u64) + Sync)) -> Result<(), ContentError> {
        let guard = Arc::new(tokio::sync::Mutex::new(
            self.inner.downloading.lock(digest.clone()).await,
        ));
        let store = &self.inner.store;
        if store.blobs.has(digest) {
            report(size);
            tracing::debug!(%digest, bytes = size, "layer is already present");
            store.traffic.local.fetch_add(size, Ordering::Relaxed);
            return Ok(());
        }
        // The semaphore is never closed.
        let _permit = self.inner.downloads.acquire().await;
        let mut sources: Vec<_> = self
            .sources
            .iter()
            .filter(|source| !source.is_peer())
            .cloned()
            .collect();
        let _wanted = self.peers.as_ref().map(|peers| peers.want(digest));
        if let Some(peers) = self.peers.clone() {
            let came = AtomicU64::new(0);
            let further = |bytes: u64| report(came.fetch_max(bytes, Ordering::Relaxed).max(bytes));
            let mut shared = peers.fetch(digest, size, &further);
            let file = tokio::select! {
                file = &mut shared => file,
                () = until_slow(&came, size) => {
                    tracing::info!(%digest, "layer download from peers is slow; also downloading from the registry");
                    let from_registry = async {
                        let mut failures = 0;
                        while let Err(error) = download(store, &sources, digest, size, &guard, &further).await {
                            if !error.is_transient() {
                                return false;
                            }
                            failures += 1;
                            tokio::time::sleep(RECHECK.delay(failures)).await;
                        }
                        true
                    };
                    tokio::select! {
                        file = &mut shared => file,
                        true = Box::pin(from_registry) => return Ok(()),
                    }
                }
            };
            drop(shared);
            if let Some(file) = file {
                let (store, digest) = (store.clone(), digest.clone());
                return blocking(move |_| {
                    let _guard = guard;
                    store.blobs.link(&file, &digest)
                })
                .await;
            }
            sources.insert(0, Arc::new(PeerSource { peers, named: None }));
        }
        let attempt = || Box::pin(download(store, &sources, digest, size, &guard, report));
        let downloaded = match &self.peers {
            // Switch sources only once: the forwarding member may be the reason why another source was chosen.
            Some(peers) => tokio::select! {
                downloaded = attempt() => downloaded,
                () = peers.until_too_far_ahead(digest) => attempt().await,
            },
            None => attempt().await,
        };
        match downloaded {
            Ok(()) => Ok(()),
            Err(DownloadError::Local(error)) => Err(error),
            Err(DownloadError::Sources(errors)) => Err(pull_error(&self.reference, errors)),
        }
    }

    /// Downloads the layers concurrently, and unpacks each while it arrives, once the layers below it are unpacked.
    /// `checked` is the result of [`Pull::check_access`].
    async fn layers(&self, image: &Image, checked: &BTreeSet<Digest>) -> Result<(), ContentError> {
        let layers = image
            .layers
            .iter()
            .map(|layer| (layer.clone(), CancellationToken::new()));
        let (layers, failed): (Vec<_>, _) = (layers.collect(), CancellationToken::new());
        let fetch = async {
            let fetched = stream::iter(layers.clone())
                .map(|(layer, arrived)| async move { self.fetch_layer(&layer).await.map(|()| arrived.cancel()) })
                .buffered(CONCURRENT_LAYERS_MAX);
            // Do not cancel the unpack on failure: it stops by itself and removes its files.
            Ok(fetched.try_collect::<()>().await.inspect_err(|_| failed.cancel()))
        };
        let unpack = async {
            let (mut folders, meter) = (Vec::with_capacity(layers.len()), ProgressMeter::default());
            for (layer, arrived) in &layers {
                if let Some(growing) = self.growing(layer, arrived, &failed).await
                    && let Err(error) = self.inner.unpack_from(Some(growing), layer, &folders, &meter).await
                {
                    // Only the verified blob shows whether the layer itself is invalid.
                    tracing::debug!(
                        digest = %layer.blob,
                        %error,
                        "failed to unpack layer during download; retrying once it is complete"
                    );
                }
                if failed.run_until_cancelled(arrived.cancelled()).await.is_none() {
                    break;
                }
                if self.inner.options.unpack {
                    folders.push(self.inner.unpack(layer, &folders, &meter).await?);
                }
                self.progress.send_modify(|progress| progress.layers_done += 1);
            }
            Ok(())
        };
        tokio::try_join!(fetch, unpack).and_then(|(fetched, ())| fetched)?;
        // A private pull may have stored a layer since the first check.
        let mut foreign = private_layers::foreign(&self.inner, image, &self.reference);
        // An unpacked layer is found by the diff ID that the config claims, without a look at the blob.
        self.inner.verify(&foreign, &ProgressMeter::default()).await?;
        foreign.retain(|layer| !checked.contains(&layer.blob));
        Box::pin(self.check_access(&foreign)).await?;
        self.inner.verify_all(image, &ProgressMeter::default()).await
    }

    /// Waits for the file that a large layer is downloaded to. Returns `None` if the download ends first.
    async fn growing(
        &self,
        layer: &Layer,
        arrived: &CancellationToken,
        failed: &CancellationToken,
    ) -> Option<GrowingBlob> {
        let is_worth_it = self.inner.options.unpack && layer.size >= STREAMING_UNPACK_BYTES_MIN;
        while is_worth_it && !arrived.is_cancelled() && !failed.is_cancelled() {
            let of_peers = match &self.peers {
                Some(peers) => peers.arriving(&layer.blob).await,
                None => None,
            };
            let path = of_peers.unwrap_or_else(|| self.inner.store.blobs.partial(&layer.blob));
            if let Ok(file) = File::open(path) {
                return Some(GrowingBlob {
                    file,
                    bytes: layer.size,
                    arrived: arrived.clone(),
                    failed: failed.clone(),
                });
            }
            tokio::time::sleep(growing::POLL).await;
        }
        None
    }

    async fn fetch_layer(&self, layer: &Layer) -> Result<(), ContentError> {
        let reported = Mutex::new(0);
        let report = |bytes: u64| {
            let before = std::mem::replace(&mut *reported.lock(), bytes);
            self.progress
                .send_modify(|progress| progress.bytes_done = (progress.bytes_done + bytes).saturating_sub(before));
        };
        self.fetch(&layer.blob, layer.size, &report).await
    }

    /// Fails before the download starts if the disk has no space for the missing layers.
    async fn ensure_free_space(&self, image: &Image) -> Result<(), ContentError> {
        let (store, blobs) = (self.inner.store.clone(), &image.layers);
        let missing: BTreeSet<(Digest, u64)> = blobs
            .iter()
            .filter(|layer| !store.blobs.has(&layer.blob))
            .map(|layer| (layer.blob.clone(), layer.size))
            .collect();
        let missing = missing.iter().fold(0_u64, |sum, (_, size)| sum.saturating_add(*size));
        self.progress.send_modify(|progress| {
            progress.layers = blobs.len() as u32;
            progress.bytes = blobs.iter().fold(0, |sum, layer| layer.size.saturating_add(sum));
        });
        let needed = missing.saturating_add(self.inner.options.reserve_bytes);
        blocking(move |_| {
            let check = || check_free_space(File::open(store.dir())?, needed);
            check().map_err(|error| ContentError::io("failed to check free space in", store.dir(), error))
        })
        .await
    }
}

/// The documents of an image, before validation.
pub(crate) struct UnvalidatedImage<'a> {
    pub(crate) name: String,
    pub(crate) manifest: &'a oci_spec::image::ImageManifest,
    pub(crate) digest: Digest,
    /// The manifests and indexes that resolve to the image, with their sizes.
    pub(crate) documents: BTreeMap<Digest, u64>,
    pub(crate) config: &'a [u8],
    /// True if an index lists the image for this platform. That overrides the config, which cross builds often leave at
    /// amd64.
    pub(crate) is_listed: bool,
}

impl UnvalidatedImage<'_> {
    /// Parses the config and validates it against the manifest and this node's platform. The returned image has no
    /// names yet.
    pub(crate) fn read(self, host: &Platform) -> Result<Image, ContentError> {
        let invalid_image = |reason: String| ContentError::InvalidImage {
            name: self.name.clone(),
            reason,
        };
        let (id, config_size) = manifest::config_of(self.manifest).map_err(invalid_image)?;
        let config = crate::program::parse_config(self.config).map_err(invalid_image)?;
        let offered = Platform::from(&config);
        // Tools that pack only files leave the architecture empty.
        let is_portable = offered.architecture.is_empty() && offered.os == host.os;
        // With nothing to choose from, containerd ignores the variant: most CPUs run `amd64/v2`.
        let family = Platform {
            variant: String::new(),
            ..offered.clone()
        };
        if !self.is_listed && !is_portable && host.distance(&family).is_none() && !offered.is_emulated() {
            return Err(ContentError::Platform {
                name: self.name.clone(),
                wanted: host.to_string(),
                offered: offered.to_string(),
            });
        }
        let layers = manifest::layers_of(self.manifest, &config).map_err(invalid_image)?;
        let sizes = layers.iter().map(|layer| layer.size).chain([config_size]);
        let now_secs = now_secs();
        Ok(Image {
            id,
            manifest: self.digest,
            names: BTreeSet::new(),
            digests: BTreeSet::new(),
            size: sizes.fold(0, u64::saturating_add),
            user: config
                .config()
                .as_ref()
                .and_then(|config| config.user().clone())
                .unwrap_or_default(),
            pinned: false,
            private: false,
            restricted: false,
            namespaces: BTreeSet::new(),
            added_secs: now_secs,
            used_secs: now_secs,
            reserved_secs: None,
            purpose: Purpose::Cache,
            lineage: None,
            documents: self.documents,
            config_size,
            layers,
            origins: BTreeMap::new(),
        })
    }
}

/// Collects the failures of sources while a manifest, index or config is fetched.
#[derive(Default)]
struct SourceFailures {
    errors: Vec<SourceError>,
    wrong: Option<ContentError>,
}

impl SourceFailures {
    /// Returns `content` if it matches `expected`, and records the failure otherwise.
    fn check(
        &mut self,
        source: &dyn Source,
        expected: &Digest,
        content: Result<Vec<u8>, SourceError>,
    ) -> Option<Vec<u8>> {
        match content {
            Ok(content) if expected.matches(&content) => return Some(content),
            Ok(content) => {
                self.wrong = Some(ContentError::DigestMismatch {
                    name: format!("content from {}", source.name()),
                    expected: expected.clone(),
                    found: Digest::of(&content),
                });
            }
            Err(error) => self.errors.push(error),
        }
        None
    }

    fn into_error(self, reference: &Reference) -> ContentError {
        match self.wrong {
            Some(wrong) if self.errors.is_empty() => wrong,
            _ => pull_error(reference, self.errors),
        }
    }
}

/// Returns the blob digests and chain IDs of an image.
pub(crate) fn content_digests(image: &Image) -> impl Iterator<Item = Digest> {
    image.blobs().map(|(digest, _)| digest).chain(image.chain()).cloned()
}

/// Returns the error for an index that has no manifest for this node's platform.
pub(crate) fn no_matching_platform(host: &Platform, name: String, offered: &[String]) -> ContentError {
    match offered.is_empty() {
        true => ContentError::InvalidImage {
            name,
            reason: "the image index lists no images".to_owned(),
        },
        false => ContentError::Platform {
            name,
            wanted: host.to_string(),
            offered: offered.join(", "),
        },
    }
}

/// Combines the errors of all sources into one. The most severe error determines the variant.
pub(crate) fn pull_error(reference: &Reference, errors: Vec<SourceError>) -> ContentError {
    let reference = reference.to_string();
    let mut responses: Vec<String> = errors.iter().map(SourceError::to_string).collect();
    responses.dedup();
    let responses = responses.join("; ");
    match errors.into_iter().max() {
        Some(SourceError::Unauthorized(_)) => ContentError::Unauthorized { reference, responses },
        Some(SourceError::NotFound(_)) => ContentError::NotFound { reference, responses },
        _ => ContentError::Unavailable { reference, responses },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_severe_source_error_determines_the_pull_error() {
        let reference: Reference = "busybox".parse().unwrap();
        let failed = || SourceError::Failed("mirror: failed to connect".to_owned());
        let missing = || SourceError::NotFound("hub: manifest unknown".to_owned());
        let denied = || SourceError::Unauthorized("hub: denied".to_owned());
        let error = pull_error(&reference, vec![failed(), missing()]);
        assert!(matches!(error, ContentError::NotFound { .. }));
        assert_eq!(
            error.to_string(),
            "image docker.io/library/busybox:latest not found (mirror: failed to connect; hub: manifest unknown): \
             check the repository name and the tag or digest"
        );
        assert!(matches!(
            pull_error(&reference, vec![denied(), missing()]),
            ContentError::Unauthorized { .. }
        ));
        assert!(matches!(
            pull_error(&reference, vec![failed()]),
            ContentError::Unavailable { .. }
        ));
    }
}

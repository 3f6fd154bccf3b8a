//! Brings an image here from other machines, its registry or a mirror.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared, WeakShared};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::download::{Missed, download};
use crate::error::ContentError;
use crate::images::Inner;
use crate::manifest::{self, Layer, Manifest};
use crate::meter::Meter;
use crate::peers::{PeerSource, Peers};
use crate::platform::Platform;
use crate::reference::{Reference, Version};
use crate::registry::Registry;
use crate::registry::credentials::Credentials;
use crate::registry::endpoints::endpoints;
use crate::source::{Source, SourceError};
use crate::store::now_secs;
use crate::store::records::Image;
use crate::unpack::growing::{self, Growing};
use crate::unpack::tree::check_room;

/// Most layers of one image that are on their way at once; how many there are over all pulls is an option.
const LAYERS_AT_ONCE: usize = 16;
/// A smaller layer is unpacked when it is whole.
const FOLLOWED_BYTES_MIN: u64 = 1 << 20;
/// Most indexes within each other.
const INDEXES_MAX: usize = 4;

/// How long a registry has to say what a tag stands for, if other machines know.
const REGISTRY_HEAD_START: Duration = Duration::from_secs(3);

/// Other machines that bring fewer bytes of a layer in this time have to race the registry.
const PEERS_HEAD_START: Duration = Duration::from_secs(5);
const PEERS_BYTES_MIN: u64 = 5 << 20;
/// Before that they have a second for so many bytes, to work out the layer's hash.
const HASHED_BYTES_PER_S: u64 = 100 << 20;

/// Those who wait are not woken for each packet.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

/// How many other machines are asked for one document.
const DOCUMENT_TRIES: usize = 3;

/// How far a pull is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that have to be downloaded, those of an interrupted pull included. 0 until that is known.
    pub bytes: u64,
    /// How many of these are here.
    pub bytes_done: u64,
    /// Layers of the image.
    pub layers: u32,
    /// Layers that are unpacked.
    pub layers_done: u32,
}

type Pulled = Result<Arc<Image>, ContentError>;

/// A pull that goes on as long as one of those who want it waits.
struct Running {
    future: WeakShared<BoxFuture<'static, Pulled>>,
    progress: watch::Receiver<Progress>,
}

/// The pulls that go on.
#[derive(Default)]
pub(crate) struct Pulls(Mutex<HashMap<(Reference, Option<Credentials>), Running>>);

impl Pulls {
    /// Waits for the pull of this image, which is begun if there is none.
    pub(crate) async fn join(
        inner: &Arc<Inner>,
        reference: Reference,
        credentials: Option<Credentials>,
        progress: Option<watch::Sender<Progress>>,
    ) -> Pulled {
        let (pull, mut seen) = inner.pulls.running(inner, reference, credentials);
        let Some(progress) = progress else {
            return pull.await;
        };
        tokio::pin!(pull);
        loop {
            let news = async {
                tokio::time::sleep(PROGRESS_EVERY).await;
                seen.changed().await
            };
            let ended = tokio::select! {
                pulled = &mut pull => Some(pulled),
                Ok(()) = news => None,
            };
            progress.send_replace(*seen.borrow_and_update());
            if let Some(pulled) = ended {
                return pulled;
            }
        }
    }

    fn running(
        &self,
        inner: &Arc<Inner>,
        reference: Reference,
        credentials: Option<Credentials>,
    ) -> (Shared<BoxFuture<'static, Pulled>>, watch::Receiver<Progress>) {
        let mut running = self.0.lock();
        running.retain(|_, pull| pull.future.upgrade().is_some());
        let key = (reference.clone(), credentials.clone());
        if let Some(pull) = running.get(&key)
            && let Some(future) = pull.future.upgrade()
        {
            return (future, pull.progress.clone());
        }
        let (progress, seen) = watch::channel(Progress::default());
        let work = pull(inner.clone(), reference, credentials, progress).boxed();
        let future = match &inner.options.threads {
            Some(threads) => AbortOnDropHandle::new(threads.spawn(work))
                .map(|ended| ended.map_err(|error| ContentError::Interrupted(error.to_string()))?)
                .boxed(),
            None => work,
        };
        let future = future.shared();
        if let Some(weak) = future.downgrade() {
            let pull = Running {
                future: weak,
                progress: seen.clone(),
            };
            running.insert(key, pull);
        }
        (future, seen)
    }
}

async fn pull(
    inner: Arc<Inner>,
    reference: Reference,
    credentials: Option<Credentials>,
    progress: watch::Sender<Progress>,
) -> Pulled {
    let name = reference.to_string();
    let pull = Pull::begin(inner, reference, credentials, progress).await?;
    let image = pull.run().await?;
    tracing::info!(name, id = %image.id, bytes = pull.progress.borrow().bytes, "pulled an image");
    Ok(image)
}

/// The manifest or index that a name stands for, without pulling the image.
pub(crate) async fn document(inner: Arc<Inner>, reference: Reference) -> Result<(Digest, Vec<u8>), ContentError> {
    let pull = Pull::begin(inner, reference, None, watch::Sender::default()).await?;
    pull.document(pull.reference.version()).await
}

/// Whom to ask, in order.
async fn sources(
    inner: &Inner,
    reference: &Reference,
    credentials: Option<Credentials>,
) -> Result<Vec<Arc<dyn Source>>, ContentError> {
    let endpoints = endpoints(reference.registry(), &inner.registries.read(), credentials.as_ref());
    let reference = reference.clone();
    // It reads the certificates that are trusted.
    blocking(move |_| {
        let (mut sources, mut errors) = (Vec::<Arc<dyn Source>>::new(), Vec::new());
        for endpoint in endpoints {
            match Registry::new(endpoint, reference.repository()) {
                Ok(registry) => sources.push(Arc::new(registry)),
                Err(error) => errors.push(error),
            }
        }
        match sources.is_empty() {
            true => Err(refused(&reference, errors)),
            false => {
                for error in errors {
                    tracing::warn!(%error, "a registry is left out");
                }
                Ok(sources)
            }
        }
    })
    .await
}

async fn until_slow(came: &AtomicU64, size: u64) {
    tokio::time::sleep(Duration::from_secs(size / HASHED_BYTES_PER_S)).await;
    loop {
        let before = came.load(Ordering::Relaxed);
        tokio::time::sleep(PEERS_HEAD_START).await;
        if came.load(Ordering::Relaxed) < size.min(before.saturating_add(PEERS_BYTES_MIN)) {
            return;
        }
    }
}

/// One pull.
struct Pull {
    inner: Arc<Inner>,
    /// Who is asked for documents.
    sources: Vec<Arc<dyn Source>>,
    /// Who is asked for layers before those.
    peers: Option<Arc<dyn Peers>>,
    /// Whether it has credentials of its own.
    private: bool,
    reference: Reference,
    progress: watch::Sender<Progress>,
}

/// What a name leads to: the manifest of an image for this machine, and how it was found.
struct Found {
    /// See [`Draft::is_listed`].
    is_listed: bool,
    manifest: Digest,
    image: Box<oci_spec::image::ImageManifest>,
    /// The first digest on the way.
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
        let (private, peers) = (credentials.is_some(), inner.peers.get().and_then(Weak::upgrade));
        let sources = sources(&inner, &reference, credentials).await?;
        let mut pull = Pull {
            inner,
            sources,
            peers,
            private,
            reference,
            progress,
        };
        if let Some(peers) = pull.peers.clone()
            && let named @ Some(_) = peers.resolve(&pull.reference).await
            && !pull.is_named_by_registry().await
        {
            let source: Arc<dyn Source> = Arc::new(PeerSource { peers, named });
            pull.sources.splice(..0, vec![source; DOCUMENT_TRIES]);
        }
        Ok(pull)
    }

    /// Whether it is a tag, and its registry says in time what it stands for: only there it may have moved.
    async fn is_named_by_registry(&self) -> bool {
        let version @ Version::Tag(_) = self.reference.version() else {
            return false;
        };
        let asking = futures_util::future::select_ok(self.sources.iter().map(|source| {
            Box::pin(async move {
                match source.digest(version).await? {
                    Some(_) => Ok(()),
                    None => source.manifest(version).await.map(drop),
                }
            })
        }));
        matches!(tokio::time::timeout(REGISTRY_HEAD_START, asking).await, Ok(Ok(_)))
    }

    async fn run(&self) -> Pulled {
        if let Some(image) = self.known().await? {
            return Ok(image);
        }
        let found = self.find().await?;
        let (config, config_size) = manifest::config_of(&found.image).map_err(|reason| self.no_image(reason))?;
        // Never from the store: only who has it may have what else is here of the image.
        let content = self.config(&config, config_size).await?;
        let draft = Draft {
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
        let _public = (!self.private).then(|| self.inner.public_pulls.add(&image));

        let store = &self.inner.store;
        let claim = store.claim(everything(&image));
        let (writer, mut documents) = (store.clone(), found.documents);
        documents.insert(config, content);
        blocking(move |_| {
            let mut documents = documents.iter();
            documents.try_for_each(|(digest, document)| writer.blobs.write(digest, document))
        })
        .await?;
        // The same image packed in another way: what is here will do.
        if let Some((same, _claim)) = self.inner.here(&image.id) {
            let mut same = (*same).clone();
            same.documents.extend(image.documents);
            self.name(&mut same, &found.first);
            self.inner.unpack_all(&same, &Meter::default()).await?;
            return self.inner.keep(same).await;
        }
        if let Err(error) = self.layers(&image).await {
            drop(claim);
            return Err(self.inner.give_up(&image, error).await);
        }
        self.inner.keep(image).await
    }

    /// The image, if what its name stands for has come from there before. Asks for that at least, and so for the right to
    /// have it.
    async fn known(&self) -> Result<Option<Arc<Image>>, ContentError> {
        for source in &self.sources {
            if let Ok(Some(digest)) = source.digest(self.reference.version()).await {
                let name = self.reference.at(&digest).to_string();
                let known = self.inner.store.records().find(&name).map(|image| image.id.clone());
                let Some((image, _claim)) = known.and_then(|id| self.inner.here(&id)) else {
                    return Ok(None);
                };
                let mut image = (*image).clone();
                self.name(&mut image, &digest);
                image.private &= self.private;
                self.inner.unpack_all(&image, &Meter::default()).await?;
                return self.inner.keep(image).await.map(Some);
            }
        }
        Ok(None)
    }

    fn name(&self, image: &mut Image, digest: &Digest) {
        image.digests.insert(self.reference.at(digest).to_string());
        if matches!(self.reference.version(), Version::Tag(_)) {
            image.names.insert(self.reference.to_string());
        }
        image.used_secs = now_secs();
    }

    /// Follows the name to the manifest of one image.
    async fn find(&self) -> Result<Found, ContentError> {
        let mut version = self.reference.version().clone();
        let (mut first, mut documents, mut is_listed) = (None, BTreeMap::new(), false);
        for _ in 0..=INDEXES_MAX {
            let (digest, document) = self.document(&version).await?;
            let parsed = Manifest::parse(&document);
            documents.insert(digest.clone(), document);
            let first = first.get_or_insert_with(|| digest.clone());
            match parsed.map_err(|reason| self.no_image(reason))? {
                Manifest::Image(image) => {
                    return Ok(Found {
                        manifest: digest,
                        image,
                        first: first.clone(),
                        documents,
                        is_listed,
                    });
                }
                Manifest::Index(index) => {
                    let here = &self.inner.options.platform;
                    let entry = manifest::choose(&index, here)
                        .map_err(|offered| nothing_for(here, self.reference.to_string(), &offered))?;
                    is_listed = entry.platform().is_some();
                    version = Version::Digest(manifest::digest_of(entry).map_err(|reason| self.no_image(reason))?);
                }
            }
        }
        Err(self.no_image(format!("it has more than {INDEXES_MAX} indexes within each other")))
    }

    fn no_image(&self, reason: String) -> ContentError {
        ContentError::NoImage {
            name: self.reference.to_string(),
            reason,
        }
    }

    /// A manifest or index, from the first source that has it as it should be.
    async fn document(&self, version: &Version) -> Result<(Digest, Vec<u8>), ContentError> {
        let mut refusals = Refusals::default();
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

    /// The configuration of an image, from the first source that has it as it should be.
    async fn config(&self, digest: &Digest, size: u64) -> Result<Vec<u8>, ContentError> {
        let mut refusals = Refusals::default();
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

    /// Gets a blob, unless it is here.
    async fn fetch(&self, digest: &Digest, size: u64, report: &(dyn Fn(u64) + Sync)) -> Result<(), ContentError> {
        let turn = Arc::new(tokio::sync::Mutex::new(
            self.inner.downloading.lock(digest.clone()).await,
        ));
        let store = &self.inner.store;
        if store.blobs.has(digest) {
            report(size);
            tracing::debug!(%digest, bytes = size, "a layer is here already");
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
                    tracing::info!(%digest, "a layer comes slowly from other members; the registry is asked as well");
                    tokio::select! {
                        file = &mut shared => file,
                        Ok(()) = download(store, &sources, digest, size, &turn, &further) => return Ok(()),
                    }
                }
            };
            drop(shared);
            if let Some(file) = file {
                let (store, digest) = (store.clone(), digest.clone());
                return blocking(move |_| {
                    let _turn = turn;
                    store.blobs.link(&file, &digest)
                })
                .await;
            }
            sources.insert(0, Arc::new(PeerSource { peers, named: None }));
        }
        let attempt = || Box::pin(download(store, &sources, digest, size, &turn, report));
        let downloaded = match &self.peers {
            // Once: whoever passes it on may be why it came from elsewhere.
            Some(peers) => tokio::select! {
                downloaded = attempt() => downloaded,
                () = peers.until_too_far_ahead(digest) => attempt().await,
            },
            None => attempt().await,
        };
        match downloaded {
            Ok(()) => Ok(()),
            Err(Missed::Here(error)) => Err(error),
            Err(Missed::Sources(errors)) => Err(refused(&self.reference, errors)),
        }
    }

    /// Gets the layers, several at a time, and unpacks each as it arrives, once those below are unpacked.
    async fn layers(&self, image: &Image) -> Result<(), ContentError> {
        self.make_sure_of_room(image).await?;
        let layers = image
            .layers
            .iter()
            .map(|layer| (layer.clone(), CancellationToken::new()));
        let (layers, failed): (Vec<_>, _) = (layers.collect(), CancellationToken::new());
        let fetch = async {
            let fetched = stream::iter(layers.clone())
                .map(|(layer, arrived)| async move { self.fetch_layer(&layer).await.map(|()| arrived.cancel()) })
                .buffered(LAYERS_AT_ONCE);
            // Unpacking ends by itself, and takes away what it has written.
            Ok(fetched.try_collect::<()>().await.inspect_err(|_| failed.cancel()))
        };
        let unpack = async {
            let (mut folders, meter) = (Vec::with_capacity(layers.len()), Meter::default());
            for (layer, arrived) in &layers {
                if let Some(growing) = self.growing(layer, arrived, &failed).await
                    && let Err(error) = self.inner.unpack_from(Some(growing), layer, &folders, &meter).await
                {
                    // Only the verified blob tells whether the layer is to blame.
                    tracing::debug!(digest = %layer.blob, %error, "a layer is unpacked again when it is whole");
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
        tokio::try_join!(fetch, unpack).and_then(|(fetched, ())| fetched)
    }

    /// The file in which a large layer arrives, once there is one; `None` if it is over before.
    async fn growing(&self, layer: &Layer, arrived: &CancellationToken, failed: &CancellationToken) -> Option<Growing> {
        let is_worth_it = self.inner.options.unpack && layer.size >= FOLLOWED_BYTES_MIN;
        while is_worth_it && !arrived.is_cancelled() && !failed.is_cancelled() {
            let of_peers = match &self.peers {
                Some(peers) => peers.arriving(&layer.blob).await,
                None => None,
            };
            let path = of_peers.unwrap_or_else(|| self.inner.store.blobs.partial(&layer.blob));
            if let Ok(file) = File::open(path) {
                return Some(Growing {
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

    /// Fails now rather than in the middle, if the disk has no room for what is missing.
    async fn make_sure_of_room(&self, image: &Image) -> Result<(), ContentError> {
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
            let check = || check_room(File::open(store.dir())?, needed);
            check().map_err(|error| ContentError::io("cannot look at", store.dir(), error))
        })
        .await
    }
}

/// An image before it is known to be one.
pub(crate) struct Draft<'a> {
    pub(crate) name: String,
    pub(crate) manifest: &'a oci_spec::image::ImageManifest,
    pub(crate) digest: Digest,
    /// Manifests and indexes that lead to it, with their sizes.
    pub(crate) documents: BTreeMap<Digest, u64>,
    pub(crate) config: &'a [u8],
    /// An index lists it for this platform. That outweighs its configuration, which cross builds often leave at amd64.
    pub(crate) is_listed: bool,
}

impl Draft<'_> {
    /// Reads the configuration and compares it with the manifest and with this machine. The image has no names yet.
    pub(crate) fn read(self, here: &Platform) -> Result<Image, ContentError> {
        let no_image = |reason: String| ContentError::NoImage {
            name: self.name.clone(),
            reason,
        };
        let (id, config_size) = manifest::config_of(self.manifest).map_err(no_image)?;
        let config: oci_spec::image::ImageConfiguration = serde_json::from_slice(self.config)
            .map_err(|error| no_image(format!("its configuration cannot be read: {error}")))?;
        let offered = Platform::from(&config);
        if !self.is_listed && here.distance(&offered).is_none() && !offered.is_emulated() {
            return Err(ContentError::Platform {
                name: self.name.clone(),
                wanted: here.to_string(),
                offered: offered.to_string(),
            });
        }
        let layers = manifest::layers_of(self.manifest, &config).map_err(no_image)?;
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
            added_secs: now_secs,
            used_secs: now_secs,
            documents: self.documents,
            config_size,
            layers,
        })
    }
}

/// Why sources did not give something short.
#[derive(Default)]
struct Refusals {
    errors: Vec<SourceError>,
    wrong: Option<ContentError>,
}

impl Refusals {
    /// Passes on what is as it should be, and remembers the rest.
    fn check(
        &mut self,
        source: &dyn Source,
        expected: &Digest,
        content: Result<Vec<u8>, SourceError>,
    ) -> Option<Vec<u8>> {
        match content {
            Ok(content) if expected.names(&content) => return Some(content),
            Ok(content) => {
                self.wrong = Some(ContentError::WrongDigest {
                    name: format!("what {} sends", source.name()),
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
            _ => refused(reference, self.errors),
        }
    }
}

/// Blobs and chain ids of an image.
pub(crate) fn everything(image: &Image) -> impl Iterator<Item = Digest> {
    image.blobs().map(|(digest, _)| digest).chain(image.chain()).cloned()
}

/// What to say of an index that has nothing for this machine.
pub(crate) fn nothing_for(here: &Platform, name: String, offered: &[String]) -> ContentError {
    match offered.is_empty() {
        true => ContentError::NoImage {
            name,
            reason: "it has an index without images".to_owned(),
        },
        false => ContentError::Platform {
            name,
            wanted: here.to_string(),
            offered: offered.join(", "),
        },
    }
}

/// What to say when no source gave something. The gravest refusal decides what kind of error it is.
fn refused(reference: &Reference, errors: Vec<SourceError>) -> ContentError {
    let reference = reference.to_string();
    let mut answers: Vec<String> = errors.iter().map(SourceError::to_string).collect();
    answers.dedup();
    let answers = answers.join("; ");
    match errors.into_iter().max() {
        Some(SourceError::Unauthorized(_)) => ContentError::Unauthorized { reference, answers },
        Some(SourceError::NotFound(_)) => ContentError::NotFound { reference, answers },
        _ => ContentError::Unavailable { reference, answers },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gravest_refusal_counts() {
        let reference: Reference = "busybox".parse().unwrap();
        let failed = || SourceError::Failed("mirror: cannot connect".to_owned());
        let missing = || SourceError::NotFound("hub: manifest unknown".to_owned());
        let denied = || SourceError::Unauthorized("hub: denied".to_owned());
        let error = refused(&reference, vec![failed(), missing()]);
        assert!(matches!(error, ContentError::NotFound { .. }));
        assert_eq!(
            error.to_string(),
            "docker.io/library/busybox:latest was not found (mirror: cannot connect; hub: manifest unknown): check \
             name and tag"
        );
        assert!(matches!(
            refused(&reference, vec![denied(), missing()]),
            ContentError::Unauthorized { .. }
        ));
        assert!(matches!(
            refused(&reference, vec![failed()]),
            ContentError::Unavailable { .. }
        ));
    }
}

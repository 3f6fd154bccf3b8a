//! Public interface of the image store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use foundation::sync::KeyedMutex;
use futures_util::future::BoxFuture;
use oci_spec::image::ImageConfiguration;
use tokio::sync::{Semaphore, watch};

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::gc::{Disk, GcPolicy, GcResult, Usage};
use crate::manifest::{CONFIG_BYTES_MAX, Layer};
use crate::meter::ProgressMeter;
use crate::options::ImagesOptions;
use crate::peers::{Peers, PublicPulls};
use crate::private_layers::PrivatePulls;
use crate::program::{self, EMPTY_IMAGE};
use crate::pull::{Progress, content_digests};
use crate::reference::Reference;
use crate::registry::credentials::Credentials;
use crate::second_copy::CopyDecisions;
use crate::single_flight::Pulls;
use crate::store::records::Image;
use crate::store::{Claim, Store, now_secs};
use crate::tags::{TagObservers, TagRecord};
use crate::unpack::growing::GrowingBlob;
use crate::unpack::tree::can_set_owners;
use crate::unpack::{self, Limits, UnpackJob};
use crate::{export, gc, import};

/// The image store of a node. Cheap to clone.
///
/// Methods that look up an image accept a short or fully qualified reference, a manifest digest, an image ID, or the
/// first 12 or more digits of the ID.
#[derive(Clone)]
pub struct Images(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) store: Arc<Store>,
    pub(crate) options: ImagesOptions,
    /// The current value of `options.registries`.
    pub(crate) registries: parking_lot::RwLock<crate::Registries>,
    pub(crate) pulls: Pulls,
    pub(crate) tag_observers: TagObservers,
    pub(crate) peers: OnceLock<Weak<dyn Peers>>,
    /// See [`Images::isolate`].
    pub(crate) has_other_members: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The images that garbage collection recently found to be last copies.
    pub(crate) kept: parking_lot::Mutex<BTreeMap<Digest, Instant>>,
    /// See [`Images::announce_removal`].
    pub(crate) removals: parking_lot::Mutex<BTreeMap<Digest, Instant>>,
    pub(crate) second_copies: parking_lot::Mutex<CopyDecisions>,
    pub(crate) public_pulls: PublicPulls,
    pub(crate) private_pulls: PrivatePulls,
    pub(crate) downloads: Semaphore,
    /// Single-flight locks of the blobs that are being downloaded.
    pub(crate) downloading: KeyedMutex<Digest>,
    /// Single-flight locks of the layers that are being unpacked. Separate from `downloading`, because an unpack may
    /// wait for a blob whose digest equals its chain ID.
    unpacking: KeyedMutex<Digest>,
    /// Locks of the files in the `signatures` directory.
    pub(crate) signing: KeyedMutex<Digest>,
    unpacks: Semaphore,
    pinned: BTreeSet<String>,
    /// True if layers are verified instead of unpacked, because their files would get the wrong owners.
    only_verifies: bool,
}

impl Images {
    /// Opens the store and cleans up after an interrupted run. Only one process can have the store open. Blocks for
    /// seconds at most, unless there is much to clean up.
    pub fn open(mut options: ImagesOptions) -> Result<Images, ContentError> {
        let pinned: Result<BTreeSet<String>, ContentError> = options
            .pinned
            .iter()
            .map(|name| Ok(name.parse::<Reference>()?.to_string()))
            .collect();
        let pinned = pinned?;
        let store = Store::open(&options.dir)?;
        store.change(|records| records.pin(&pinned))?;
        // The probe needs disk space, but a member must start on a full disk.
        let is_root = rustix::process::geteuid().is_root();
        let only_verifies = options.unpack && !store.work().map_or(is_root, |probe| can_set_owners(&probe.path));
        options.unpack &= !only_verifies;
        Ok(Images(Arc::new(Inner {
            only_verifies,
            store: Arc::new(store),
            pulls: Pulls::default(),
            tag_observers: TagObservers::default(),
            peers: OnceLock::new(),
            has_other_members: OnceLock::new(),
            kept: parking_lot::Mutex::default(),
            removals: parking_lot::Mutex::default(),
            second_copies: parking_lot::Mutex::default(),
            public_pulls: PublicPulls::default(),
            private_pulls: PrivatePulls::default(),
            downloads: Semaphore::new(options.downloads_max.max(1)),
            downloading: KeyedMutex::default(),
            unpacking: KeyedMutex::default(),
            signing: KeyedMutex::default(),
            unpacks: Semaphore::new(options.unpacks_max.max(1)),
            pinned,
            registries: options.registries.clone().into(),
            options,
        })))
    }

    /// Replaces the registry configuration. Running pulls are not affected.
    pub fn set_registries(&self, registries: crate::Registries) {
        *self.0.registries.write() = registries;
    }

    /// Pulls and unpacks an image, downloading only the missing blobs.
    ///
    /// The reference is resolved on every call, so that the caller's permission to pull is checked and a moved tag is
    /// noticed. With [peers](Images::share_with), layers come from peers first, and peers resolve a reference that the
    /// registry does not, or a tag that was imported after its last push. [`Images::observe_tag`] tells which happened.
    ///
    /// Concurrent pulls with the same reference and credentials share one operation (single flight), which stops when
    /// the last future is dropped. A later pull resumes it, even after a restart.
    pub fn pull<'a>(
        &'a self,
        reference: &'a str,
        credentials: Option<Credentials>,
        progress: Option<watch::Sender<Progress>>,
    ) -> BoxFuture<'a, Result<Arc<Image>, ContentError>> {
        Box::pin(async move {
            let reference: Reference = reference.parse()?;
            Pulls::join(&self.0, reference, credentials, progress).await
        })
    }

    /// Imports all images from a `docker save` archive, or from an OCI layout in a directory or archive. Archives may
    /// be compressed with gzip or zstd. An untagged image can be found by its ID.
    pub fn import<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<Vec<Arc<Image>>, ContentError>> {
        self.import_with_progress(path, watch::Sender::default())
    }

    /// Like [`Images::import`], and reports the progress of each file in turn as it is read or unpacked.
    pub fn import_with_progress<'a>(
        &'a self,
        path: &'a Path,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<Vec<Arc<Image>>, ContentError>> {
        self.import_as(path, None, progress)
    }

    /// Like [`Images::import_with_progress`], and gives the only image in `path` a further name.
    pub fn import_as<'a>(
        &'a self,
        path: &'a Path,
        name: Option<Reference>,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<Vec<Arc<Image>>, ContentError>> {
        Box::pin(import::import(&self.0, path, name, ProgressMeter(progress)))
    }

    /// Creates the image [`EMPTY_IMAGE`].
    pub async fn create_empty(&self) -> Result<Arc<Image>, ContentError> {
        let store = self.0.store.clone();
        let work = blocking(move |_| {
            let work = store.work()?;
            program::write_image(None, &work.path)
                .map_err(|error| ContentError::io("failed to write", &work.path, error))?;
            Ok(work)
        })
        .await?;
        let mut images = self
            .import_as(&work.path, Some(EMPTY_IMAGE.parse()?), watch::Sender::default())
            .await?;
        images
            .pop()
            .ok_or_else(|| ContentError::NotPresent(EMPTY_IMAGE.to_owned()))
    }

    /// Exports an image to an archive that engenho, Docker, containerd and other OCI tools can import.
    pub async fn export(&self, name: &str, path: &Path) -> Result<(), ContentError> {
        let image = self
            .find(name)
            .ok_or_else(|| ContentError::NotPresent(name.to_owned()))?;
        let claim = self.0.store.claim(content_digests(&image));
        let (inner, path) = (self.0.clone(), path.to_owned());
        blocking(move |stop| {
            let _claim = claim;
            export::export(&inner.store, &image, &path, stop)
        })
        .await
    }

    /// Returns all images.
    pub fn list(&self) -> Vec<Arc<Image>> {
        self.0.store.records().images.values().cloned().collect()
    }

    /// Returns the image, if it is in the store.
    pub fn find(&self, name: &str) -> Option<Arc<Image>> {
        self.0.store.records().find(name).cloned()
    }

    /// Returns the OCI config of an image.
    pub async fn config(&self, image: &Image) -> Result<ImageConfiguration, ContentError> {
        let (store, id) = (self.0.store.clone(), image.id.clone());
        blocking(move |_| {
            let content = store.blobs.read(&id, CONFIG_BYTES_MAX)?;
            program::parse_config(&content).map_err(|reason| ContentError::InvalidImage {
                name: id.to_string(),
                reason,
            })
        })
        .await
    }

    /// Removes an image with all its tags. Returns false if the image is not present. Layers that containers use are
    /// kept until the containers [`release`](Images::release) them.
    pub fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, ContentError>> {
        Box::pin(async move {
            let Some(image) = self.find(name) else {
                return Ok(false);
            };
            let (store, id) = (self.0.store.clone(), image.id.clone());
            blocking(move |_| gc::remove(&store, &[id])).await?;
            self.0.removals.lock().remove(&image.id);
            Ok(true)
        })
    }

    /// Returns the layer directories of an image for the `lowerdir` option of an overlayfs mount, topmost first. They
    /// share one parent, so a mount with many layers can use relative paths. The mount needs the `userxattr` option if
    /// [`userxattr`](Images::userxattr) returns true.
    ///
    /// The directories are kept, also across restarts, until `holder` (a container ID) is [released](Images::release).
    pub fn layers<'a>(
        &'a self,
        image: &'a Image,
        holder: &'a str,
    ) -> BoxFuture<'a, Result<Vec<PathBuf>, ContentError>> {
        Box::pin(async move {
            if !rustix::process::geteuid().is_root() {
                return Err(ContentError::Invalid(
                    "only root can unpack an image with its files' owners: run this member as root".to_owned(),
                ));
            }
            let inner = &self.0;
            let claim = inner.store.claim(content_digests(image));
            let mut folders = Vec::with_capacity(image.layers.len());
            for layer in &image.layers {
                folders.push(inner.unpack(layer, &folders, &ProgressMeter::default()).await?);
            }
            let paths = match folders.is_empty() {
                true => vec![inner.store.empty()],
                false => folders.iter().rev().map(|folder| inner.store.layer(*folder)).collect(),
            };
            let (store, holder, id) = (inner.store.clone(), holder.to_owned(), image.id.clone());
            blocking(move |_| {
                let _claim = claim;
                store.hold(&holder, folders)?;
                let now_secs = now_secs();
                if store.records().should_record_use(&id, now_secs) {
                    store.change_in_memory(|records| records.used(&id, now_secs));
                }
                Ok(())
            })
            .await?;
            Ok(paths)
        })
    }

    /// Releases the layers of a removed container. Succeeds if the container holds none.
    pub async fn release(&self, holder: &str) -> Result<(), ContentError> {
        let (store, holder) = (self.0.store.clone(), holder.to_owned());
        blocking(move |_| store.release(&holder)).await
    }

    /// Returns the IDs of the containers that hold layers. After a restart, the caller must release the containers that
    /// no longer exist.
    pub fn holders(&self) -> Vec<String> {
        self.0.store.holders().into_keys().collect()
    }

    /// Returns true if overlayfs mounts of the layers need the `userxattr` option, which is the case without root
    /// privileges in the initial user namespace.
    pub fn userxattr(&self) -> bool {
        self.0.store.userxattr
    }

    /// Returns the root directory of the store.
    pub fn dir(&self) -> &Path {
        self.0.store.dir()
    }

    /// Returns the disk usage of blobs and unpacked layers.
    pub fn usage(&self) -> Usage {
        gc::usage(&self.0.store.records())
    }

    /// Removes the leftovers of interrupted pulls and syncs new layers to disk. Must run every few minutes: layers that
    /// were not synced are unpacked again after a reboot.
    async fn tidy(&self) -> Result<(), ContentError> {
        let store = self.0.store.clone();
        blocking(move |_| {
            store.remove_orphans()?;
            crate::signatures::remove_unused(&store);
            store.sent.lock().retain(|digest, _| store.blobs.has(digest));
            store.sync()
        })
        .await
    }

    /// Runs image garbage collection. Call it every few minutes, because it also removes orphans and syncs new layers.
    ///
    /// If the disk or the store exceeds the limits of `policy`, removes the least recently used images. Keeps images
    /// that are pinned, held by a container, named in `in_use`, being fetched by other members, or that may be
    /// the last copy.
    pub fn collect<'a>(
        &'a self,
        in_use: &'a BTreeSet<String>,
        policy: &'a GcPolicy,
    ) -> BoxFuture<'a, Result<GcResult, ContentError>> {
        Box::pin(async move {
            self.tidy().await?;
            let mut in_use: BTreeSet<Digest> = {
                let records = self.0.store.records();
                let named = in_use.iter().filter_map(|name| Some(records.find(name)?.id.clone()));
                named.chain(self.sent_within(policy.age_min)).collect()
            };
            let mut unneeded = BTreeMap::new();
            // Choose again until no chosen image is needed. Each round adds an image to `in_use`.
            loop {
                let (store, policy, kept) = (self.0.store.clone(), policy.clone(), in_use.clone());
                let mut chosen = blocking(move |_| {
                    let disk = Disk::of(store.dir())?;
                    let held = store.holders().into_values().flatten().collect();
                    Ok(gc::choose(&store.records(), &kept, &held, &disk, &policy, now_secs()))
                })
                .await?;
                let before = in_use.len();
                for image in &chosen.images {
                    if unneeded.get(&image.id) == Some(image) {
                        continue;
                    }
                    if self.must_keep(image).await {
                        in_use.insert(image.id.clone());
                    } else {
                        unneeded.insert(image.id.clone(), image.clone());
                    }
                }
                if in_use.len() == before {
                    chosen.images = self.remove_unchanged(chosen.images).await?;
                    return Ok(chosen);
                }
            }
        })
    }
}

impl Inner {
    /// Unpacks a layer on top of `below` (bottom first) unless it is already unpacked, and returns the number of its
    /// directory. The caller must hold a claim on the layer's blob and chain ID.
    pub(crate) async fn unpack(
        &self,
        layer: &Layer,
        below: &[u64],
        meter: &ProgressMeter,
    ) -> Result<u64, ContentError> {
        self.unpack_from(None, layer, below, meter).await
    }

    /// Like [`Inner::unpack`], but reads from `growing`, a blob that is still downloading, if given.
    pub(crate) async fn unpack_from(
        &self,
        growing: Option<GrowingBlob>,
        layer: &Layer,
        below: &[u64],
        meter: &ProgressMeter,
    ) -> Result<u64, ContentError> {
        let guard = self.unpacking.lock(layer.chain_id.clone()).await;
        if let Some(unpacked) = self.store.records().layers.get(&layer.chain_id) {
            return Ok(unpacked.folder);
        }
        // An unpack that follows a download takes no permit, so that it cannot block others. The semaphore is never
        // closed.
        let _permit = self.unpacks.acquire_many(growing.is_none().into()).await;
        let job = UnpackJob {
            growing,
            below: below.iter().rev().map(|folder| self.store.layer(*folder)).collect(),
            ..self.job(layer, meter)
        };
        let store = self.store.clone();
        let layer = layer.clone();
        blocking(move |stop| {
            let _guard = guard;
            let work = store.work()?;
            let (bytes, inodes) =
                unpack::unpack(&job, &work.path, stop).map_err(|error| layer_error(&store, &layer, error))?;
            store.keep_layer(work, layer.chain_id, bytes, inodes)
        })
        .await
    }

    /// Checks the layers of a new image, if this process lacks the privileges to unpack them.
    pub(crate) async fn verify_all(&self, image: &Image, meter: &ProgressMeter) -> Result<(), ContentError> {
        if !self.only_verifies {
            return Ok(());
        }
        self.verify(&image.layers, meter).await
    }

    /// Checks the blobs of layers, including their diff IDs, without unpacking them.
    pub(crate) async fn verify(&self, layers: &[Layer], meter: &ProgressMeter) -> Result<(), ContentError> {
        for layer in layers {
            // The semaphore is never closed.
            let _permit = self.unpacks.acquire().await;
            let job = self.job(layer, meter);
            let store = self.store.clone();
            let layer = layer.clone();
            blocking(move |stop| unpack::verify(&job, stop).map_err(|error| layer_error(&store, &layer, error)))
                .await?;
        }
        Ok(())
    }

    fn job(&self, layer: &Layer, meter: &ProgressMeter) -> UnpackJob {
        UnpackJob {
            blob: self.store.blobs.path(&layer.blob),
            growing: None,
            diff_id: layer.diff_id.clone(),
            below: Vec::new(),
            limits: Limits {
                bytes_max: self.options.layer_bytes_max,
                entries_max: self.options.layer_files_max,
                reserve_bytes: self.options.reserve_bytes,
            },
            userxattr: self.store.userxattr,
            meter: meter.clone(),
        }
    }

    /// Returns a stored image, with a claim that protects its content from removal.
    pub(crate) fn claim_image(&self, id: &Digest) -> Option<(Arc<Image>, Claim)> {
        let image = self.store.records().images.get(id)?.clone();
        let claim = self.store.claim(content_digests(&image));
        // The image may have been removed before the claim was taken.
        let is_here = self.store.records().images.contains_key(id);
        is_here.then_some((image, claim))
    }

    /// Records an image whose content is completely stored, together with the changes of its tags.
    pub(crate) async fn keep(
        &self,
        mut image: Image,
        tags: Vec<(String, TagRecord)>,
    ) -> Result<Arc<Image>, ContentError> {
        image.pinned = !image.names.is_disjoint(&self.pinned);
        let store = self.store.clone();
        blocking(move |_| {
            store.change(|records| {
                let image = records.add(image);
                for (name, record) in tags {
                    records.merge_tag(name, record);
                }
                image
            })
        })
        .await
    }

    /// Cleans up after a failed pull or import, and returns `error`. The partial content is kept if a retry could
    /// resume from it.
    pub(crate) async fn abandon(&self, image: &Image, error: ContentError) -> ContentError {
        if matches!(
            error,
            ContentError::Layer { .. } | ContentError::NoSpace { .. } | ContentError::DigestMismatch { .. }
        ) {
            let (store, parts): (_, Vec<Digest>) = (self.store.clone(), content_digests(image).collect());
            // Anything that fails to be removed here is later removed as an orphan.
            let _ = blocking(move |_| {
                store.remove_blobs(&parts);
                store.remove_layers(&parts)
            })
            .await;
        }
        error
    }

    /// Unpacks all layers of an image whose blobs are stored.
    pub(crate) async fn unpack_all(&self, image: &Image, meter: &ProgressMeter) -> Result<(), ContentError> {
        if !self.options.unpack {
            return Ok(());
        }
        let mut folders = Vec::with_capacity(image.layers.len());
        for layer in &image.layers {
            folders.push(self.unpack(layer, &folders, meter).await?);
        }
        Ok(())
    }
}

fn layer_error(store: &Store, layer: &Layer, error: std::io::Error) -> ContentError {
    match error.kind() {
        std::io::ErrorKind::NotFound if !store.blobs.has(&layer.blob) => {
            ContentError::NotPresent(format!("with layer {}", layer.blob))
        }
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            ContentError::io("failed to write", store.dir(), error)
        }
        _ => ContentError::Layer {
            layer: layer.blob.clone(),
            reason: error.to_string(),
        },
    }
}

//! The images of a machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use engenho_sync::KeyedMutex;
use futures_util::future::BoxFuture;
use oci_spec::image::ImageConfiguration;
use tokio::sync::{Semaphore, watch};

use crate::blocking::blocking;
use crate::collect::{CollectPolicy, Collected, Disk, Usage};
use crate::digest::Digest;
use crate::error::ContentError;
use crate::manifest::{CONFIG_BYTES_MAX, Layer};
use crate::meter::Meter;
use crate::options::ImagesOptions;
use crate::peers::{Peers, PublicPulls};
use crate::pull::{Progress, Pulls, everything};
use crate::reference::Reference;
use crate::registry::credentials::Credentials;
use crate::store::records::Image;
use crate::store::{Claim, Store, now_secs};
use crate::unpack::growing::Growing;
use crate::unpack::tree::needs_userxattr;
use crate::unpack::{self, Job, Limits};
use crate::{collect, export, import};

/// The images of a machine: those that are here, and how others get here. Cheap to clone.
///
/// Functions that take the name of an image find it by a name in any form, a digest, an id, or the first 12 or more
/// digits of that.
#[derive(Clone)]
pub struct Images(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) store: Arc<Store>,
    pub(crate) options: ImagesOptions,
    /// The current value of `options.registries`.
    pub(crate) registries: parking_lot::RwLock<crate::Registries>,
    pub(crate) pulls: Pulls,
    pub(crate) peers: OnceLock<Weak<dyn Peers>>,
    pub(crate) public_pulls: PublicPulls,
    pub(crate) downloads: Semaphore,
    /// Blobs that are being downloaded.
    pub(crate) downloading: KeyedMutex<Digest>,
    /// Layers that are being unpacked. One may wait for a blob of the same digest.
    unpacking: KeyedMutex<Digest>,
    unpacks: Semaphore,
    pinned: BTreeSet<String>,
    userxattr: bool,
}

impl Images {
    /// Opens the store, and clears away what an interrupted run left. One process at a time can have it open. Blocks
    /// while it does so: seconds at most, unless much has to be cleared away.
    pub fn open(options: ImagesOptions) -> Result<Images, ContentError> {
        // TLS takes the provider of the process. It has one already, unless this is a test.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let pinned: Result<BTreeSet<String>, ContentError> = options
            .pinned
            .iter()
            .map(|name| Ok(name.parse::<Reference>()?.to_string()))
            .collect();
        let pinned = pinned?;
        let store = Store::open(&options.dir)?;
        store.change(|records| records.pin(&pinned))?;
        Ok(Images(Arc::new(Inner {
            userxattr: needs_userxattr(&store.empty()),
            store: Arc::new(store),
            pulls: Pulls::default(),
            peers: OnceLock::new(),
            public_pulls: PublicPulls::default(),
            downloads: Semaphore::new(options.downloads_max.max(1)),
            downloading: KeyedMutex::default(),
            unpacking: KeyedMutex::default(),
            unpacks: Semaphore::new(options.unpacks_max.max(1)),
            pinned,
            registries: options.registries.clone().into(),
            options,
        })))
    }

    /// Replaces the settings of registries for the pulls that begin from now on.
    pub fn set_registries(&self, registries: crate::Registries) {
        *self.0.registries.write() = registries;
    }

    /// Gets an image from its registry, or what is new of it, and unpacks it. Its name is asked for each time, so that
    /// nobody gets an image without the right to pull it, and a tag that has moved is noticed.
    /// With [peers](Images::share_with), layers come from them first, and so does a name that the registry does not give.
    ///
    /// Two pulls of the same are one. When the last of their futures is dropped the work stops; another pull goes on
    /// where it was, even after a restart.
    pub async fn pull(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: Option<watch::Sender<Progress>>,
    ) -> Result<Arc<Image>, ContentError> {
        let reference: Reference = reference.parse()?;
        Pulls::join(&self.0, reference, credentials, progress).await
    }

    /// Takes in all images of a file or folder: an archive of `docker save`, or an OCI layout as a folder or archive.
    /// Archives may be packed with gzip or zstd. An image without a name is found by its id.
    pub fn import<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<Vec<Arc<Image>>, ContentError>> {
        self.import_telling(path, watch::Sender::default())
    }

    /// The same; `progress` is that of each file in turn that is read or unpacked.
    pub fn import_telling<'a>(
        &'a self,
        path: &'a Path,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'a, Result<Vec<Arc<Image>>, ContentError>> {
        Box::pin(import::import(&self.0, path, Meter(progress)))
    }

    /// Writes an image to an archive that can be imported here, by Docker, by containerd and by others.
    pub async fn export(&self, name: &str, path: &Path) -> Result<(), ContentError> {
        let image = self.find(name).ok_or_else(|| ContentError::NotHere(name.to_owned()))?;
        let claim = self.0.store.claim(everything(&image));
        let (inner, path) = (self.0.clone(), path.to_owned());
        blocking(move |stop| {
            let _claim = claim;
            export::export(&inner.store, &image, &path, stop)
        })
        .await
    }

    /// All images.
    pub fn list(&self) -> Vec<Arc<Image>> {
        self.0.store.records().images.values().cloned().collect()
    }

    /// One image, if it is here.
    pub fn find(&self, name: &str) -> Option<Arc<Image>> {
        self.0.store.records().find(name).cloned()
    }

    /// What an image says about how it is to be run.
    pub async fn config(&self, image: &Image) -> Result<ImageConfiguration, ContentError> {
        let (store, id) = (self.0.store.clone(), image.id.clone());
        blocking(move |_| {
            let content = store.blobs.read(&id, CONFIG_BYTES_MAX)?;
            serde_json::from_slice(&content).map_err(|error| ContentError::NoImage {
                name: id.to_string(),
                reason: format!("its configuration cannot be read: {error}"),
            })
        })
        .await
    }

    /// Removes an image with all its names. `false` if there is none. Layers that containers use stay until these
    /// [`release`](Images::release) them.
    pub async fn remove(&self, name: &str) -> Result<bool, ContentError> {
        let Some(image) = self.find(name) else {
            return Ok(false);
        };
        let store = self.0.store.clone();
        blocking(move |_| collect::remove(&store, std::slice::from_ref(&image.id))).await?;
        Ok(true)
    }

    /// Folders of an image's layers for the `lowerdir` of an overlayfs mount, topmost first. All are in one folder, so
    /// that a mount with very many can name them relative to it. Mounts need the option `userxattr` if
    /// [`userxattr`](Images::userxattr) says so.
    ///
    /// They stay as they are until `holder`, the id of a container, is [released](Images::release), over restarts too.
    pub fn layers<'a>(
        &'a self,
        image: &'a Image,
        holder: &'a str,
    ) -> BoxFuture<'a, Result<Vec<PathBuf>, ContentError>> {
        Box::pin(async move {
            let inner = &self.0;
            let claim = inner.store.claim(everything(image));
            let mut folders = Vec::with_capacity(image.layers.len());
            for layer in &image.layers {
                folders.push(inner.unpack(layer, &folders, &Meter::default()).await?);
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
                if store.records().is_use_news(&id, now_secs) {
                    store.note(|records| records.used(&id, now_secs));
                }
                Ok(())
            })
            .await?;
            Ok(paths)
        })
    }

    /// Lets go of the layers of a container that is gone. One that has none is no error.
    pub async fn release(&self, holder: &str) -> Result<(), ContentError> {
        let (store, holder) = (self.0.store.clone(), holder.to_owned());
        blocking(move |_| store.release(&holder)).await
    }

    /// Ids of the containers that have layers. After a restart those that no longer exist have to be released.
    pub fn holders(&self) -> Vec<String> {
        self.0.store.holders().into_keys().collect()
    }

    /// Whether mounts of the layers need the option `userxattr`: without the rights of root over the whole machine.
    pub fn userxattr(&self) -> bool {
        self.0.userxattr
    }

    /// The folder that all of it is in.
    pub fn dir(&self) -> &Path {
        self.0.store.dir()
    }

    /// What the images take on the disk, packed and unpacked.
    pub fn usage(&self) -> Usage {
        collect::usage(&self.0.store.records())
    }

    /// Removes what interrupted pulls left, and has new layers written back. To be called every few minutes: layers that
    /// are not known to be on the disk are unpacked again after a restart of the machine.
    async fn tidy(&self) -> Result<(), ContentError> {
        let store = self.0.store.clone();
        blocking(move |_| {
            store.remove_orphans()?;
            store.sent.lock().retain(|digest, _| store.blobs.has(digest));
            store.settle()
        })
        .await
    }

    /// To be called every few minutes. Tidies, and
    /// removes images that were not used for longest, if the disk or the store is too full.
    /// Keeps those that are pinned, that a container holds, that `in_use` names, and that other machines are getting.
    pub async fn collect(&self, in_use: &BTreeSet<String>, policy: &CollectPolicy) -> Result<Collected, ContentError> {
        self.tidy().await?;
        let (store, policy) = (self.0.store.clone(), policy.clone());
        let in_use: BTreeSet<Digest> = {
            let records = self.0.store.records();
            let named = in_use.iter().filter_map(|name| Some(records.find(name)?.id.clone()));
            named.chain(self.sent_within(policy.age_min)).collect()
        };
        blocking(move |_| {
            let disk = Disk::of(store.dir())?;
            let collected = {
                let records = store.records();
                let held = store.holders().into_values().flatten().collect();
                collect::choose(&records, &in_use, &held, &disk, &policy, now_secs())
            };
            let ids: Vec<Digest> = collected.images.iter().map(|image| image.id.clone()).collect();
            collect::remove(&store, &ids)?;
            Ok(collected)
        })
        .await
    }
}

impl Inner {
    /// Unpacks a layer onto those `below`, given bottom first, unless that is done already. Gives the number of its
    /// folder. The caller has a claim on its blob and chain id.
    pub(crate) async fn unpack(&self, layer: &Layer, below: &[u64], meter: &Meter) -> Result<u64, ContentError> {
        self.unpack_from(None, layer, below, meter).await
    }

    /// The same; out of a blob that is still arriving, if one is given.
    pub(crate) async fn unpack_from(
        &self,
        growing: Option<Growing>,
        layer: &Layer,
        below: &[u64],
        meter: &Meter,
    ) -> Result<u64, ContentError> {
        let turn = self.unpacking.lock(layer.chain_id.clone()).await;
        if let Some(unpacked) = self.store.records().layers.get(&layer.chain_id) {
            return Ok(unpacked.folder);
        }
        // What goes at the pace of a download holds up no others. The semaphore is never closed.
        let _permit = self.unpacks.acquire_many(growing.is_none().into()).await;
        let (store, layer, options) = (self.store.clone(), layer.clone(), &self.options);
        let job = Job {
            blob: store.blobs.path(&layer.blob),
            growing,
            diff_id: layer.diff_id.clone(),
            below: below.iter().rev().map(|folder| store.layer(*folder)).collect(),
            limits: Limits {
                bytes_max: options.layer_bytes_max,
                members_max: options.layer_files_max,
                reserve_bytes: options.reserve_bytes,
            },
            userxattr: self.userxattr,
            meter: meter.clone(),
        };
        blocking(move |stop| {
            let _turn = turn;
            let work = store.work()?;
            let (bytes, inodes) = unpack::unpack(&job, &work.path, stop).map_err(|error| match error.kind() {
                std::io::ErrorKind::NotFound if !store.blobs.has(&layer.blob) => {
                    ContentError::NotHere(format!("with the layer {}", layer.blob))
                }
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                    ContentError::io("cannot write", store.dir(), error)
                }
                _ => ContentError::Layer {
                    layer: layer.blob.clone(),
                    reason: error.to_string(),
                },
            })?;
            store.keep_layer(work, layer.chain_id, bytes, inodes)
        })
        .await
    }

    /// An image that is here, and a claim that keeps it so.
    pub(crate) fn here(&self, id: &Digest) -> Option<(Arc<Image>, Claim)> {
        let image = self.store.records().images.get(id)?.clone();
        let claim = self.store.claim(everything(&image));
        // It may have been removed before the claim.
        let is_here = self.store.records().images.contains_key(id);
        is_here.then_some((image, claim))
    }

    /// Records an image of which everything is here.
    pub(crate) async fn keep(&self, mut image: Image) -> Result<Arc<Image>, ContentError> {
        image.pinned = !image.names.is_disjoint(&self.pinned);
        let store = self.store.clone();
        blocking(move |_| store.change(|records| records.add(image))).await
    }

    /// Removes what there is of an image that `error` keeps from coming here, unless another try could go on with it.
    pub(crate) async fn give_up(&self, image: &Image, error: ContentError) -> ContentError {
        if matches!(
            error,
            ContentError::Layer { .. } | ContentError::NoSpace { .. } | ContentError::WrongDigest { .. }
        ) {
            let (store, parts): (_, Vec<Digest>) = (self.store.clone(), everything(image).collect());
            // What stays now goes with the orphans.
            let _ = blocking(move |_| {
                store.remove_blobs(&parts);
                store.remove_layers(&parts)
            })
            .await;
        }
        error
    }

    /// Unpacks all layers of an image whose blobs are here.
    pub(crate) async fn unpack_all(&self, image: &Image, meter: &Meter) -> Result<(), ContentError> {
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

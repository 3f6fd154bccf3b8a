//! `engenho import images`: takes images from the source's containerd into this machine's member, which shares them.

mod bolt;
mod containerd;
mod findings;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use anyhow::{Context, Result, ensure};
use engenho_admin::Client;
use engenho_admin::api::ImageRequest;
use engenho_admin::images::ListImages;
use engenho_content::{Carried, Digest, Reference, Version};
use engenho_import_plan::Finding;
use engenho_import_target::Phase;
use engenho_import_volumes::Progress;
use foundation::failure::refused;
use foundation::paths::Paths;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;

use self::containerd::{DATABASE, Entry, ROOTS, Store};
use crate::destination::Destination;
use crate::inventory::{Inventory, Need};
use crate::verify::Baseline;

/// The directory in the data directory through which an image passes.
const STAGING: &str = "import-images.tmp";

/// Returns the findings on the images of an inventory, and on those that the source's pods had.
pub(crate) async fn check(
    inventory: &Inventory,
    baseline: Option<&Baseline>,
    target: Option<&Destination>,
) -> Vec<Finding> {
    let needs = needs(inventory, baseline);
    let held = findings::look_up(target.map(|target| &target.members), &needs).await;
    let nodes = target.iter().flat_map(|target| &target.facts.nodes);
    let nodes = Vec::from_iter(nodes.filter_map(|node| node["metadata"]["name"].as_str()));
    findings::findings(inventory, &needs, &held, &nodes)
}

fn needs(inventory: &Inventory, baseline: Option<&Baseline>) -> BTreeMap<String, Need> {
    let mut needs = inventory.images();
    for (image, need) in baseline.iter().flat_map(|baseline| &baseline.images) {
        needs.entry(image.clone()).or_default().merge(need);
    }
    needs
}

/// Settings of [`CarriedImages::run`].
#[derive(Debug, Clone, Default)]
pub struct ImageOptions {
    /// containerd's root directory, or `None` for the usual ones.
    pub root: Option<PathBuf>,
    /// Also takes the images that no workload names.
    pub all: bool,
    /// Pulls the needed images that no member has afterwards.
    pub pull: bool,
}

/// The outcome for one image.
#[derive(Debug, Clone, Serialize)]
pub struct ImageOutcome {
    /// The image's full name.
    pub image: String,
    /// `copied`, `pulled`, `present` or `failed`.
    pub result: &'static str,
    /// The cause of a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl ImageOutcome {
    fn new(image: String, result: Result<&'static str>) -> Self {
        Self {
            image,
            error: result.as_ref().err().map(|error| format!("{error:#}")),
            result: result.unwrap_or("failed"),
        }
    }
}

impl fmt::Display for ImageOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.result, self.image)?;
        self.error.iter().try_for_each(|error| write!(f, ": {error}"))
    }
}

/// The result of `engenho import images`.
#[derive(Debug, Serialize)]
pub struct CarriedImages {
    /// The images that this machine's containerd has, or that were to be pulled.
    pub images: Vec<ImageOutcome>,
    /// The images that the cluster still lacks.
    pub findings: Vec<Finding>,
}

impl CarriedImages {
    /// Gives the images to the member in `data_dir`. The source need not be running.
    pub fn run<'a>(
        target: &'a Destination,
        data_dir: &'a Path,
        options: &'a ImageOptions,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let import = target.import()?;
            if target.member.node.is_none() {
                return Err(refused(
                    "no member of that cluster runs on this machine: run the command on one, or pass its --data-dir",
                ));
            }
            let stores = open_stores(options)?;
            let (inventory, baseline) = (
                Inventory::read(&target.reader).await?,
                Baseline::read(target, &import.source).await?,
            );
            let needs = needs(&inventory, baseline.as_ref());
            let mut names = BTreeSet::from_iter(needs.keys().filter_map(|image| image.parse::<Reference>().ok()));
            names.extend(
                stores
                    .iter()
                    .filter(|_| options.all)
                    .flat_map(|store| store.images.keys().cloned()),
            );
            let carrier = Carrier {
                member: Client::connect(data_dir).await?,
                own: Store::of_blobs(Paths::new(data_dir).images.join("blobs")),
                staging: Staging::lock(data_dir)?,
                needs: &needs,
                is_finished: import.phase >= Phase::Finishing,
                progress,
            };
            let mut images = Vec::new();
            for name in names {
                let (image, is_needed) = (name.to_string(), needs.contains_key(&name.to_string()));
                let mut result = carrier.carry(&stores, name.clone()).await.transpose();
                if !matches!(result, Some(Ok(_))) && is_needed {
                    if findings::is_held(&carrier.member, &image).await {
                        result = Some(Ok("present"));
                    } else if options.pull {
                        result = Some(carrier.pull(name).await);
                    }
                }
                images.extend(result.map(|result| ImageOutcome::new(image, result)));
            }
            let findings = check(&inventory, baseline.as_ref(), Some(target)).await;
            Ok(Self { images, findings })
        })
    }
}

fn open_stores(options: &ImageOptions) -> Result<Vec<Store>> {
    let roots = match &options.root {
        Some(root) => vec![root.clone()],
        None => Vec::from_iter(ROOTS.map(PathBuf::from)),
    };
    // A root that cannot be examined is an error, not an absent one.
    let found = roots
        .iter()
        .filter(|root| root.join(DATABASE).try_exists().unwrap_or(true));
    let stores = found.map(|root| Store::open(root)).collect::<Result<Vec<_>>>()?;
    ensure!(
        !stores.is_empty() || options.pull && options.root.is_none(),
        "found no data of containerd in {}: pass its root directory with --containerd-root, or use --pull",
        Vec::from_iter(roots.iter().map(|root| root.display().to_string())).join(", ")
    );
    Ok(stores)
}

/// A directory that the member can read, and that one command has at a time.
struct Staging {
    path: PathBuf,
    _lock: File,
}

impl Staging {
    fn lock(data_dir: &Path) -> Result<Self> {
        let path = std::path::absolute(data_dir.join(STAGING))?;
        let opened = fs::create_dir_all(&path).and_then(|()| File::open(&path));
        let lock = opened.with_context(|| format!("failed to create {}", path.display()))?;
        lock.try_lock()
            .map_err(|_| refused("another `engenho import images` runs on this machine: wait for it to end"))?;
        Ok(Self { path, _lock: lock })
    }

    /// Returns the path of a layout, after removing the previous one.
    fn fresh(&self) -> io::Result<PathBuf> {
        let layout = self.path.join("layout");
        if layout.exists() {
            fs::remove_dir_all(&layout)?;
        }
        Ok(layout)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next run removes what is left.
        let _ = fs::remove_dir_all(&self.path);
    }
}

struct Carrier<'a> {
    member: Client,
    /// The member's blobs.
    own: Store,
    staging: Staging,
    needs: &'a BTreeMap<String, Need>,
    /// True once pods can have pulled later builds than the source's.
    is_finished: bool,
    progress: Progress<'a>,
}

impl Carrier<'_> {
    /// Returns `None` if no store has the image.
    async fn carry(&self, stores: &[Store], name: Reference) -> Result<Option<&'static str>> {
        let found = stores.iter().filter_map(|store| Some((store, store.find(&name)?)));
        // Of equal ones, the last wins, which must be the distribution's.
        let Some((store, entry)) = found.rev().max_by_key(|(_, entry)| entry.pulled_secs) else {
            return Ok(None);
        };
        let (image, pinned) = (name.to_string(), name.at(&entry.digest).to_string());
        let is_tag = matches!(name.version(), Version::Tag(_));
        let own = self.member.call(&ListImages).await?;
        let is_named = |tags: &[String]| !is_tag || tags.contains(&image);
        if own
            .iter()
            .any(|own| is_named(&own.tags) && (own.digests.contains(&pinned) || is_tag && self.is_finished))
        {
            return Ok(Some("present"));
        }
        let blobs = store.blobs(&entry.digest)?.context(
            "containerd has discarded its layers (discard_unpacked_layers); use --pull while the registry answers",
        )?;
        (self.progress)(&format!("copying {image}"));
        self.import(store, name, &entry, &blobs).await?;
        let is_stored = self
            .member
            .call(&ListImages)
            .await?
            .iter()
            .any(|own| own.digests.contains(&pinned));
        ensure!(
            is_stored || findings::is_held(&self.member, &pinned).await,
            "the member did not take its name; restart the member with this version of engenho"
        );
        Ok(Some("copied"))
    }

    async fn import(&self, store: &Store, name: Reference, entry: &Entry, blobs: &BTreeSet<Digest>) -> Result<()> {
        let (layout, mut carried) = (self.staging.fresh()?, Carried::new(name));
        carried.pulled_secs = entry.pulled_secs;
        if let Some(need) = self.needs.get(&carried.name.to_string()) {
            carried.namespaces.extend(need.namespaces().map(str::to_owned));
        }
        store.write_layout(&layout, &entry.digest, blobs, &carried)?;
        self.member
            .image_work(&ImageRequest::Import(layout), &mut |_, _| {}, &mut Vec::new())
            .await?;
        Ok(())
    }

    async fn pull(&self, name: Reference) -> Result<&'static str> {
        (self.progress)(&format!("pulling {name}"));
        let (request, started_secs) = (ImageRequest::Pull(name.to_string()), now_secs());
        self.member
            .image_work(&request, &mut |_, _| {}, &mut Vec::new())
            .await?;
        let reserved = self.reserve(name, started_secs).await;
        reserved.context("it was pulled, but garbage collection may remove it; pin it with --pin-image")?;
        Ok("pulled")
    }

    /// Imports a pulled image from the member's own blobs. Garbage collection would rely on a registry that is about to stop.
    async fn reserve(&self, name: Reference, pulled_secs: u64) -> Result<()> {
        let digest = match name.version() {
            Version::Digest(digest) => digest.clone(),
            Version::Tag(_) => {
                let (own, repository) = (self.member.call(&ListImages).await?, format!("{}@", name.name()));
                let tagged = own.iter().filter(|own| own.tags.contains(&name.to_string()));
                let digest = tagged
                    .flat_map(|own| &own.digests)
                    .find_map(|pinned| pinned.strip_prefix(&repository));
                digest.context("the member does not list it")?.parse()?
            }
        };
        let blobs = self
            .own
            .blobs(&digest)?
            .context("the member's store lacks its layers")?;
        let entry = Entry {
            digest,
            pulled_secs: Some(pulled_secs),
        };
        self.import(&self.own, name, &entry, &blobs).await
    }
}

fn now_secs() -> u64 {
    jiff::Timestamp::now().as_second().unsigned_abs()
}

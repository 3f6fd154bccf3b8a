//! Move of a claim to another StorageClass, or to another number of replicas.
//!
//! The command only copies and compares the data. A VolumeSwitch records the move from before that: the leader keeps
//! pods from the old volume, replaces the objects once the copy is committed, and otherwise undoes the move.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_apimachinery::claims::is_binding_annotation;
use engenho_client::{Patch, Selector};
use engenho_mounts::local_path::{VolumeLock, directory_of, is_on};
use engenho_mounts::switch::{self, Switch};
use engenho_volume_api::local_path::{CONFIG_MAP, CONFIG_NAMESPACES, Config, Root};
use engenho_volume_api::{
    ClaimRef, Parameters, SavedBinding, SwitchCommit, SwitchOperation, SwitchPhase, SwitchSpec, Volume, VolumeSpec,
    record_former_claims,
};
use foundation::{Wait, mountinfo};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use serde_json::json;

use super::filesystem::{self, Layout, if_found};
use super::image::{new_spec, parse_bytes, successor};
use super::import::{ImportLock, Plan, RELEASE_DEADLINE};
use super::populate::{refuse_overlap, retention};
use super::rebind::{directory_volume, wait_for};
use super::scratch::{self, EXPORT, Scratch};
use super::{
    Binding, Kind, LocalNode, Rebound, blocking, has_ended, new_volume_name, reclaim_policy, refusal, unchanged,
};
use crate::catalog::BLOCK_FILE;
use crate::mount::MountedImage;
use crate::protocol::Data;
use crate::{ClaimName, api, fstab, tree};

const EXPORT_DEADLINE: Duration = Duration::from_secs(24 * 3600);
/// The legacy annotation that overrides a claim's `storageClassName`.
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// The settings that a claim is to get. Those that are `None` stay, or follow from the class.
#[derive(Debug, Clone, Default)]
pub struct Destination {
    /// Name of the StorageClass.
    pub class: Option<String>,
    /// Number of copies, from 1 to 3.
    pub replicas: Option<u8>,
    /// The size to request in another class, as a quantity.
    pub size: Option<String>,
}

/// The state of the claim at the start of its move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    Live,
    /// An interrupted move of an earlier release has deleted it.
    Deleted,
}

/// The data to move.
enum Origin {
    /// The lock keeps pods from starting.
    Directory { path: PathBuf, _lock: VolumeLock },
    Image {
        volume: Box<Volume>,
        changed_ns: Option<u64>,
    },
}

impl Origin {
    fn volume_name(&self) -> Option<String> {
        match self {
            Self::Directory { .. } => None,
            Self::Image { volume, .. } => Some(volume.name().to_owned()),
        }
    }
}

/// The place of the copy.
enum Place {
    /// A directory in this parent directory.
    Directory(PathBuf),
    Image(Box<Volume>),
}

impl LocalNode {
    /// Moves the data of a claim, which must be on this machine, to a new volume here.
    pub async fn move_claim(&self, claim: &ClaimName, to: &Destination) -> Result<Rebound> {
        ensure!(
            to.replicas.is_none_or(|count| (1..=3).contains(&count)),
            "invalid number of replicas: use 1, 2 or 3"
        );
        ensure!(
            to.size
                .as_deref()
                .is_none_or(|size| parse_bytes(size).is_ok_and(|bytes| bytes > 0)),
            "invalid size: use a quantity such as 10Gi"
        );
        let lock = Box::pin(self.lock_imports(None)).await?;
        let earlier = Box::pin(self.settle_earlier_move(claim)).await?;
        let finished = Box::pin(self.settle_journal(&lock, claim, to)).await?.or(earlier);
        let object = self.claim(claim).await?;
        let object = object.with_context(|| format!("the claim {claim} does not exist: check its name"))?;
        let binding = self.binding(claim, object).await?;
        ensure!(
            binding.volume.is_some() && binding.kind() != Kind::Foreign,
            "{claim} is not bound to a local-path, sized or replicated volume: see `kubectl describe pvc`"
        );
        ensure!(
            binding.claim.metadata.deletion_timestamp.is_none(),
            "{claim} is being deleted: keep its data with the reclaim policy Retain"
        );
        let current = binding
            .claim
            .spec
            .as_ref()
            .and_then(|spec| spec.storage_class_name.as_ref());
        match to.class.as_ref().filter(|class| Some(*class) != current) {
            Some(class) => {
                Box::pin(self.change_class(&lock, (&binding, Claim::Live), class, to, &new_volume_name())).await
            }
            None => {
                let moved = Box::pin(self.change_replicas(&lock, &binding, to)).await?;
                Ok(finished.filter(|_| !moved.changed).unwrap_or(moved))
            }
        }
    }

    /// Waits for the leader to end a move of the claim whose command is gone. Returns its result if it succeeds.
    async fn settle_earlier_move(&self, claim: &ClaimName) -> Result<Option<Rebound>> {
        let mut all = switch::list(&self.client).await?.into_iter();
        let Some(earlier) = all.find(|one| one.is_moving(&claim.namespace, &claim.name)) else {
            return Ok(None);
        };
        let is_copying = matches!(earlier.status.phase, SwitchPhase::Pending | SwitchPhase::Copying);
        let Some(commit) = &earlier.spec.commit else {
            // On this machine, the lock shows that its command has ended.
            if is_copying && earlier.spec.node != self.node {
                return Err(refusal("move", claim, &earlier.summary()));
            }
            Switch::existing(&self.client, earlier).cancel().await?;
            return Ok(None);
        };
        let volume = commit.new.persistent_volume["metadata"]["name"].as_str();
        let volume = volume.unwrap_or_default().to_owned();
        let ended = Switch::existing(&self.client, earlier).end().await?;
        let succeeded = ended.filter(|ended| ended.status.phase == SwitchPhase::Succeeded);
        Ok(succeeded.map(|ended| Rebound {
            claim: claim.clone(),
            volume,
            changed: true,
            notes: Vec::from_iter(Some(ended.status.message).filter(|note| !note.is_empty())),
        }))
    }

    /// Records the move, and waits until no pod can write to the old volume.
    pub(super) async fn begin_move(&self, old: &Binding, state: Claim) -> Result<Switch> {
        let volume = old.volume.as_deref().context("the claim has no PersistentVolume")?;
        let spec = SwitchSpec {
            operation: SwitchOperation::Move,
            claim: ClaimRef {
                namespace: old.name.namespace.clone(),
                name: old.name.name.clone(),
                uid: old.claim.uid().filter(|_| state == Claim::Live).unwrap_or_default(),
            },
            replaces: volume.uid().unwrap_or_default(),
            node: self.node.clone(),
            ..SwitchSpec::default()
        };
        Ok(Switch::begin(&self.client, &volume.name_any(), spec).await?)
    }

    /// Runs `copy` under a VolumeSwitch, and commits its result. Returns the leader's note.
    async fn run_move(
        &self,
        lock: &ImportLock,
        (old, state): (&Binding, Claim),
        (origin, scratch): (Origin, Scratch),
        copy: impl AsyncFnOnce(&Switch, &Origin) -> Result<SwitchCommit>,
    ) -> Result<Option<String>> {
        scratch.record(lock)?;
        let switch = Box::pin(self.begin_move(old, state)).await?;
        let copied = switch.renewing(Box::pin(copy(&switch, &origin))).await;
        drop(origin);
        let result = match copied {
            Ok(commit) => Box::pin(switch.commit(&commit)).await.map_err(anyhow::Error::from),
            Err(error) => {
                // The leader also cancels it when its lease ends.
                let _ = switch.cancel().await;
                Err(error)
            }
        };
        let removed = async {
            scratch::remove(lock, &self.directories).await?;
            self.end_import(lock, None).await
        };
        if let Err(error) = Box::pin(removed).await {
            tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a move");
        }
        Ok(Some(result?).filter(|note| !note.is_empty()))
    }

    /// Returns the claim and its PersistentVolume as they are after the copy, with any new labels or reclaim policy.
    async fn read_again(&self, old: &Binding, state: Claim) -> Result<Binding> {
        let name = &old.name;
        if state == Claim::Deleted {
            return Ok(Binding {
                name: name.clone(),
                claim: old.claim.clone(),
                volume: old.volume.clone(),
                class: None,
            });
        }
        let now = self.claim(name).await?;
        let now = now.filter(|now| now.uid() == old.claim.uid() && now.spec == old.claim.spec);
        let now = now.with_context(|| format!("{name} has changed during the copy: repeat the command"))?;
        self.binding(name, now).await
    }

    async fn change_replicas(&self, lock: &ImportLock, binding: &Binding, to: &Destination) -> Result<Rebound> {
        let claim = &binding.name;
        let name = binding.volume_name().unwrap_or_default();
        ensure!(
            to.size
                .as_deref()
                .is_none_or(|size| parse_bytes(size).ok() == binding.request().and_then(|own| parse_bytes(own).ok())),
            "--size applies only to another class: raise the claim's request to expand it"
        );
        let old = self.volume_of(binding).await?;
        // After an interrupted switch, the PersistentVolume exists only in its journal.
        let is_bound = self.get::<PersistentVolume>(name).await?.is_some();
        let current = old.as_ref().map_or(1, |old| old.spec.replicas);
        let replicas = to.replicas.unwrap_or(current);
        if replicas == current && is_bound {
            return Ok(binding.rebound(name, false, Vec::new()));
        }
        let old =
            old.with_context(|| format!("{claim} has no volume with replicas: pass --storage-class replicated"))?;
        let note = (replicas > current).then(|| MORE_REPLICAS.to_owned());
        if replicas > 1 && current > 1 && is_bound {
            let volumes = self.client.custom::<Volume>("");
            let patch = json!({"spec": {"replicas": replicas}});
            api::call("update the Volume", volumes.patch(old.name(), Patch::Merge(&patch))).await?;
            return Ok(binding.rebound(name, true, Vec::from_iter(note)));
        }
        self.check_storage().await?;
        let origin = Box::pin(self.open_origin(binding)).await?;
        let spec = VolumeSpec {
            replicas,
            size_bytes: old.spec.size_bytes,
            ..new_spec(binding, Some(&old), &self.node)?
        };
        let mut new = Box::new(Volume::new(&new_volume_name(), spec));
        let scratch = Scratch {
            staging: None,
            exported: origin.volume_name(),
            imported: Some(new.name().to_owned()),
        };
        let copy = async |switch: &Switch, origin: &Origin| {
            switch.declare_copy(&successor(binding, &new)).await?;
            Box::pin(self.copy_to_image(lock, origin, &mut new)).await?;
            self.check_unchanged(claim, origin).await?;
            let former = self.read_again(binding, Claim::Live).await?;
            Ok(SwitchCommit {
                new: SavedBinding::new(&successor(&former, &new), None),
                former: former.volume.as_deref().map(|volume| SavedBinding::new(volume, None)),
            })
        };
        let kept = Box::pin(self.run_move(lock, (binding, Claim::Live), (origin, scratch), copy)).await?;
        Ok(binding.rebound(name, true, Vec::from_iter(kept.into_iter().chain(note))))
    }

    async fn local_path_config(&self) -> Result<Option<Config>> {
        for namespace in CONFIG_NAMESPACES {
            if let Some(map) = super::read(self.client.namespaced::<ConfigMap>(namespace), CONFIG_MAP).await? {
                return Ok(Some(Config::of(&map)));
            }
        }
        Ok(None)
    }

    /// `name` is that of the new PersistentVolume.
    pub(super) async fn change_class(
        &self,
        lock: &ImportLock,
        (old, state): (&Binding, Claim),
        class: &str,
        to: &Destination,
        name: &str,
    ) -> Result<Rebound> {
        let found = self.get::<StorageClass>(class).await?;
        let found = found
            .filter(|found| Kind::of(found) != Kind::Foreign)
            .with_context(|| {
                format!("the StorageClass {class:?} is missing or has no built-in provisioner: see `kubectl get sc`")
            })?;
        let new = Binding {
            name: old.name.clone(),
            claim: Box::new(next_claim(&old.claim, class, to.size.as_deref())),
            volume: None,
            class: Some(found),
        };
        let old_volume = old.volume.as_deref().context("the claim has no PersistentVolume")?;
        let mut retained = None;
        let root = if new.kind() == Kind::Directory {
            let config = Box::pin(self.local_path_config()).await?;
            // A repeated command must find its earlier copy.
            let seed = old_volume.uid().unwrap_or_default();
            let root = directory_root(&new, to, config.as_ref(), (&self.node, &seed))?;
            let volumes = self.client.all::<PersistentVolume>();
            let volumes = api::call("list the PersistentVolumes", volumes.list(&Selector::all())).await?;
            refuse_overlap(&root.join(name), &volumes)?;
            // Even an imported directory, in which other volumes may lie, cannot contain its own copy.
            ensure!(
                directory_of(old_volume).is_none_or(|old| !root.starts_with(old)),
                "{} lies in the claim's own directory: choose another class",
                root.display()
            );
            retained = new.class.as_deref().and_then(|class| retention(class, config.as_ref()));
            Some(root)
        } else {
            self.check_storage().await?;
            None
        };
        let origin = Box::pin(self.open_origin(old)).await?;
        let mut scratch = Scratch {
            staging: root.as_deref().map(|root| staging(root, old_volume)),
            exported: origin.volume_name(),
            imported: None,
        };
        let mut place = match root {
            Some(root) => Place::Directory(root),
            None => {
                let spec = image_spec(&new, &origin, to, name, &self.node)?;
                let id = scratch.imported.insert(new_volume_name());
                Place::Image(Box::new(Volume::new(id, spec)))
            }
        };
        let is_replicated = matches!(&place, Place::Image(volume) if volume.spec.replicas > 1);
        let of_class = new.class.as_ref().and_then(|class| class.reclaim_policy.as_deref());
        let of_class = of_class.filter(|_| retained.is_none());
        let copy = async |switch: &Switch, origin: &Origin| {
            let mut bound = match &mut place {
                Place::Image(volume) => {
                    switch.declare_copy(&successor(&new, volume)).await?;
                    Box::pin(self.copy_to_image(lock, origin, volume)).await?;
                    Box::new(successor(&new, volume))
                }
                Place::Directory(root) => {
                    let staged = staging(root, old_volume);
                    Box::pin(self.copy_to_directory(origin, staged.clone())).await?;
                    let path = root.join(name);
                    let is_local = wants_local_type(&new, old_volume);
                    let bound = directory_volume(&new, name, &path, &*self.own_node().await?, is_local)?;
                    switch.declare_copy(&bound).await?;
                    foundation::file::rename(&staged.join(STAGED), &path)
                        .context("failed to rename the new directory")?;
                    self.inventory.register(&bound)?;
                    bound
                }
            };
            self.check_unchanged(&old.name, origin).await?;
            let former = self.read_again(old, state).await?;
            let former_volume = former.volume.as_deref().context("the PersistentVolume was deleted")?;
            carry_over(former_volume, &mut bound);
            // An administrator's wish to keep the data outlasts the class.
            let policy = reclaim_policy(former_volume).filter(|policy| *policy == "Retain");
            let policy = policy.or(of_class).unwrap_or("Retain");
            bound.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(policy.to_owned());
            let claim = next_claim(&former.claim, class, to.size.as_deref());
            Ok(SwitchCommit {
                new: SavedBinding::new(&bound, Some(&claim)),
                former: Some(SavedBinding::new(former_volume, Some(&unbound(&former.claim)))),
            })
        };
        let kept = Box::pin(self.run_move(lock, (old, state), (origin, scratch), copy)).await?;
        let more = is_replicated.then(|| MORE_REPLICAS.to_owned());
        let notes = Vec::from_iter([kept, more, retained].into_iter().flatten());
        Ok(old.rebound(name, true, notes))
    }

    /// Refuses a claim that pods need.
    async fn check_pods(&self, binding: &Binding) -> Result<()> {
        let claim = &binding.name;
        // The pods of a claim that is already deleted wait for the new one.
        if self
            .claim(claim)
            .await?
            .is_none_or(|live| live.uid() != binding.claim.uid())
        {
            return Ok(());
        }
        let mut pods = self.pods_of(claim).await?;
        pods.retain(|pod| !has_ended(pod));
        if pods.is_empty() {
            return Ok(());
        }
        let mut names = Vec::from_iter(pods.iter().take(10).map(ResourceExt::name_any));
        names.extend((pods.len() > names.len()).then(|| format!("and {} more", pods.len() - 10)));
        let reason = format!("pods use it ({}); stop and delete them first", names.join(", "));
        Err(refusal("move", claim, &reason))
    }

    /// Gives deleted pods of the claim time to stop, as after `kubectl scale`, unless another pod still needs it.
    async fn await_deleted_pods(&self, claim: &ClaimName) {
        let wait = Wait::new(format!("the deleted pods of {claim} to stop"), RELEASE_DEADLINE);
        let stopped = wait.every(Duration::from_millis(200)).until(async || {
            let pods = self.pods_of(claim).await.unwrap_or_default();
            let (deleted, others): (Vec<_>, Vec<_>) =
                pods.iter().partition(|pod| pod.metadata.deletion_timestamp.is_some());
            match deleted.first() {
                Some(pod) if others.into_iter().all(has_ended) => Err(pod.name_any()),
                _ => Ok(()),
            }
        });
        // `check_pods` reports a failed list, and the pods that remain after the deadline.
        let _ = stopped.await;
    }

    /// Checks that this machine has the claim's current data, and that nobody writes to it.
    async fn open_origin(&self, binding: &Binding) -> Result<Origin> {
        let claim = &binding.name;
        self.await_deleted_pods(claim).await;
        self.check_pods(binding).await?;
        if let Some(volume) = &binding.volume
            && let Some(path) = directory_of(volume)
        {
            ensure!(
                !engenho_volume_api::local_path::is_shared(volume),
                "{claim} is on a shared file system, and cannot be moved: restore a backup of it into a new claim"
            );
            ensure!(
                is_on(volume, &*self.own_node().await?),
                "the data of {claim} is on another node: run the command on the node of PersistentVolume {}",
                volume.name_any()
            );
            let resolved = path.canonicalize();
            let path = resolved.with_context(|| format!("{claim} has no directory {}", path.display()))?;
            let _lock = self.inventory.lock_for_writing(&volume.name_any())?;
            let unused = wait_for(format!("the release of {claim}")).until(async || {
                self.inventory
                    .user_of(&volume.name_any())
                    .map_or(Ok(()), |user| Err(format!("{user} uses it")))
            });
            unused.await?;
            ensure!(
                !mountinfo::read()?
                    .iter()
                    .any(|mount| mount.point != path && mount.point.starts_with(&path)),
                "{} contains a mount point: remove the mount",
                path.display()
            );
            return Ok(Origin::Directory { path, _lock });
        }
        let wait = Wait::new(format!("the release of {claim}"), RELEASE_DEADLINE).every(Duration::from_millis(200));
        let released = wait.until(async || {
            let volume = self.volume_of(binding).await?;
            let is_used = volume
                .iter()
                .flat_map(|volume| volume.status.nodes.values())
                .any(|node| node.in_use);
            ensure!(!is_used, "a node uses it");
            Ok(volume)
        });
        let volume = released.await?;
        let volume =
            volume.with_context(|| format!("the Volume of {claim} is missing: check `engenho volume list`"))?;
        ensure!(
            volume.in_sync_nodes().contains(&self.node.as_str()),
            "this node has no replica of {claim} in sync: use one that `engenho volume status {claim}` shows"
        );
        ensure!(
            volume.spec.fs_type.is_none() || !volume.may_format(),
            "{claim} has no data yet: delete it, and create it with the new settings"
        );
        let changed_ns = self.changed_ns(volume.name()).await?;
        Ok(Origin::Image { volume, changed_ns })
    }

    /// Fails if this node's replica has fallen behind, or was written since it was opened.
    async fn check_unchanged(&self, claim: &ClaimName, origin: &Origin) -> Result<()> {
        if let Origin::Image { volume, changed_ns } = origin {
            let is_idle = self.volume(volume.name()).await?.is_some_and(|now| {
                now.in_sync_nodes().contains(&self.node.as_str()) && !now.status.nodes.values().any(|node| node.in_use)
            });
            ensure!(
                is_idle && self.changed_ns(volume.name()).await? == *changed_ns,
                "{claim} was used during the copy: repeat the command"
            );
        }
        Ok(())
    }

    /// Runs `work` on data that it may mount. For an image, that is a temporary snapshot with verified checksums.
    async fn with_data(&self, origin: &Origin, work: impl AsyncFnOnce(Data) -> Result<()>) -> Result<()> {
        let volume = match origin {
            Origin::Directory { path, .. } => return work(Data::Directory(path.clone())).await,
            Origin::Image { volume, .. } => volume,
        };
        let name = volume.name();
        let exported = async {
            self.data_path.drop_export(name, EXPORT).await?;
            self.data_path.take_export(name, EXPORT).await?;
            let wait = Wait::new("the snapshot", EXPORT_DEADLINE).every(Duration::from_millis(250));
            let done = wait.until_some(|| async { self.data_path.export(name, EXPORT).await.transpose() });
            anyhow::Ok(done.await??)
        };
        let result = match Box::pin(exported).await {
            Ok(path) => {
                let fs_type = volume.spec.fs_type.clone();
                work(Data::Image { path, fs_type }).await
            }
            Err(error) => Err(error.context("failed to take a snapshot of the volume")),
        };
        let dropped = self.data_path.drop_export(name, EXPORT).await;
        result?;
        dropped.context("failed to delete the temporary snapshot: repeat the command")
    }

    async fn copy_to_image(&self, lock: &ImportLock, origin: &Origin, new: &mut Volume) -> Result<()> {
        let bytes = match origin {
            Origin::Directory { path, .. } => {
                let path = path.clone();
                blocking(move || tree::measure(&path)).await?.bytes
            }
            Origin::Image { volume, .. } => {
                let image = self.entry(volume.name()).await?.and_then(|entry| entry.image);
                image.context("this node's replica is missing")?.metadata()?.blocks() * 512
            }
        };
        self.require_image_space(lock, bytes.min(new.spec.size_bytes))
            .await
            .map_err(unchanged)?;
        let copy = async |data: Data| {
            let spec = new.spec.clone();
            let plan = Plan {
                build: Box::new(move |work| build_image(&data, &spec, work)),
                bytes,
                replaced: None,
                adopted: None,
            };
            Box::pin(self.import(lock, new, plan, async { Ok(()) })).await
        };
        self.with_data(origin, copy).await
    }

    async fn copy_to_directory(&self, origin: &Origin, staged: PathBuf) -> Result<()> {
        let kept = self.kept_data().await;
        let copy = move |data: Data| {
            blocking(move || {
                if_found(fs::remove_dir_all(&staged))?;
                let copied = with_files(&data, &|files| {
                    fs::create_dir_all(staged.parent().unwrap_or(&staged))?;
                    DirBuilder::new().mode(0o700).create(&staged)?;
                    kept.require_space(&staged, tree::measure(files)?.bytes, 0)?;
                    let target = staged.join(STAGED);
                    fs::create_dir(&target)?;
                    tree::copy(files, &target)?;
                    tree::compare(files, &target).context("the copy differs from the original")
                });
                if copied.is_err() {
                    let _ = fs::remove_dir_all(&staged);
                }
                copied.map_err(unchanged)
            })
        };
        self.with_data(origin, copy).await
    }
}

const MORE_REPLICAS: &str = "the other replicas are being built: `engenho volume status` shows when they are in sync";
/// The new volume's directory inside [`staging`].
pub(super) const STAGED: &str = "data";

/// Returns the private directory in which the data of `old` is copied to the parent directory `root`.
pub(super) fn staging(root: &Path, old: &PersistentVolume) -> PathBuf {
    root.join(format!(".{}.move", old.uid().unwrap_or_default()))
}

/// Returns a claim without the marks of its binding.
fn unbound(old: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let mut claim = old.clone();
    let annotations = claim.annotations_mut();
    annotations.retain(|key, _| !is_binding_annotation(key) && key != BETA_CLASS);
    claim.metadata.uid = None;
    let spec = claim.spec.get_or_insert_default();
    spec.volume_name = None;
    spec.data_source = None;
    spec.data_source_ref = None;
    claim
}

/// Returns the claim that replaces `old`.
fn next_claim(old: &PersistentVolumeClaim, class: &str, size: Option<&str>) -> PersistentVolumeClaim {
    let mut claim = unbound(old);
    let spec = claim.spec.get_or_insert_default();
    spec.storage_class_name = Some(class.to_owned());
    spec.selector = None;
    spec.volume_attributes_class_name = None;
    if let Some(size) = size {
        let requests = spec.resources.get_or_insert_default().requests.get_or_insert_default();
        requests.insert("storage".to_owned(), Quantity(size.to_owned()));
    }
    claim
}

/// Keeps the volume's backups, and an administrator's choice to leave it out of scheduled ones.
fn carry_over(old: &PersistentVolume, new: &mut PersistentVolume) {
    record_former_claims(old, new);
    if let Some((key, value)) = old.annotations().get_key_value(crate::catalog::BACKUP_ANNOTATION) {
        new.annotations_mut().insert(key.clone(), value.clone());
    }
}

/// Returns the parent directory of a local-path class, if the claim can have that class.
fn directory_root(
    new: &Binding,
    to: &Destination,
    config: Option<&Config>,
    (node, seed): (&str, &str),
) -> Result<PathBuf> {
    let is_single_node = |mode: &String| mode == "ReadWriteOnce" || mode == "ReadWriteOncePod";
    ensure!(
        !new.is_block() && new.access_modes().iter().all(is_single_node) && to.replicas.is_none_or(|count| count == 1),
        "a local-path class has no raw block volumes, shared access or replicas: choose another class"
    );
    let class = new.class.as_deref().context("the claim has no StorageClass")?;
    let root = PathBuf::from(Root::choose(class, config, node, seed)?.path);
    if let Some(point) = fstab::unmounted_above(&root) {
        bail!("{} is in /etc/fstab, but not mounted: mount it", point.display());
    }
    Ok(root)
}

/// Returns whether the new PersistentVolume gets the type `local`, as from the provisioner.
fn wants_local_type(new: &Binding, old: &PersistentVolume) -> bool {
    let of_class = new
        .class
        .as_ref()
        .and_then(|class| class.annotations().get("defaultVolumeType"));
    let wish = new.claim.annotations().get("volumeType").or(of_class);
    // A `hostPath` volume keeps its type.
    old.spec.iter().all(|spec| spec.host_path.is_none()) && wish.is_none_or(|wish| wish.eq_ignore_ascii_case("local"))
}

/// Returns the spec of the Volume in the new class. It is no smaller than the old one, unless a size is given.
fn image_spec(new: &Binding, origin: &Origin, to: &Destination, name: &str, node: &str) -> Result<VolumeSpec> {
    let mut spec = new_spec(new, None, node)?;
    spec.replicas = to.replicas.unwrap_or(spec.replicas);
    name.clone_into(&mut spec.persistent_volume);
    if let Origin::Image { volume, .. } = origin {
        if to.size.is_none() {
            spec.size_bytes =
                Parameters::size_for(spec.size_bytes.max(volume.spec.size_bytes), spec.fs_type.as_deref())?;
        }
        ensure!(
            spec.fs_type.is_some() || spec.size_bytes >= volume.spec.size_bytes,
            "a raw block volume cannot shrink: omit --size"
        );
    }
    Ok(spec)
}

/// Runs `work` on the root directory of a volume's files. Blocks.
fn with_files(data: &Data, work: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
    match data {
        Data::Directory(path) => work(path),
        Data::Image { path, fs_type } => {
            let fs_type = fs_type.as_deref().context("a raw block volume has no files")?;
            work(&MountedImage::new(path, fs_type, &["ro"])?.root())
        }
    }
}

/// Writes a verified copy of the data into an image in `work`, and returns the image. Blocks.
fn build_image(data: &Data, spec: &VolumeSpec, work: &Path) -> Result<PathBuf> {
    let image = work.join(BLOCK_FILE);
    if let Data::Image { path, fs_type } = data
        && *fs_type == spec.fs_type
        && path.metadata()?.len() <= spec.size_bytes
    {
        let file = tree::copy_file(path, &image)?;
        file.sync_all()?;
        tree::compare_files(path, &image).context("the copy differs from the original")?;
        // The file system grows at its next mount.
        file.set_len(spec.size_bytes)?;
        file.sync_all()?;
        return Ok(image);
    }
    let fs_type = spec
        .fs_type
        .as_deref()
        .context("a raw block volume cannot hold files")?;
    with_files(data, &|files| {
        let layout = Layout {
            fs_type,
            size_bytes: spec.size_bytes,
            size_bytes_max: spec.size_bytes,
            usage: tree::measure(files)?,
            advice: "pass a larger --size",
        };
        filesystem::create(&image, &layout, &|root| tree::copy(files, root))?;
        let copy = MountedImage::new(&image, fs_type, &["ro"])?;
        tree::compare(files, &copy.root()).context("the copy differs from the original")
    })?;
    Ok(image)
}

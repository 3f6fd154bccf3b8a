//! Restore of a claim's volume on this node. The caller supplies the files. An interrupted restore can be repeated.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Api, Client, Patch, Selector};
use foundation::Wait;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::lock::NEW_CLAIM;
use super::records::is_absent;
use super::relocate::{HOSTNAME, hostnames, is_on, recreate_volume, saved_volume, successor};
use super::set_up::{CREATED, DIRECTORY, LocalPath, PENDING};
use super::shared::{self, SHARED_NODE, is_shared};
use super::staging::{Staging, has_data};
use super::{ADOPTED, Inventory, KEPT, VolumeLock, directory_of};
use crate::VolumeError;
use crate::api::with_timeout;
use crate::blocking::blocking;
use crate::claims::is_for;
use crate::layout::is_component;

/// The provisioners of the StorageClasses whose claims can be restored.
pub const PROVISIONERS: [&str; 2] = ["engenho.io/local-path", "rancher.io/local-path"];
const MICROK8S: &str = "microk8s.io/hostpath";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const PROVISIONING_TIMEOUT: Duration = Duration::from_secs(60);

/// The location of a claim's volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// On this node.
    Here,
    /// The claim has no volume yet.
    Unprovisioned,
    /// On a Node that no longer exists.
    NodeGone,
    /// On the Node with this name.
    Elsewhere(String),
}

/// The volume that a restore of a claim would write.
#[derive(Debug, Clone)]
pub struct Target {
    /// Name of the PersistentVolume, which may not exist yet.
    pub volume: String,
    /// The volume's location.
    pub placement: Placement,
    /// True if the volume's directory exists on this machine and is not empty.
    pub has_data: bool,
    claim: Box<PersistentVolumeClaim>,
    bound: Option<(Box<PersistentVolume>, PathBuf)>,
}

impl Target {
    /// Returns whether a pod has used the volume, so that it should have a directory.
    pub fn was_used(&self) -> bool {
        let is_pending = |volume: &PersistentVolume| {
            let state = volume.metadata.annotations.as_ref().and_then(|all| all.get(DIRECTORY));
            state.is_some_and(|state| state == PENDING)
        };
        self.bound.as_ref().is_some_and(|(volume, _)| !is_pending(volume))
    }

    /// Returns the PV and its directory, if this node may restore the volume with this name.
    fn restorable(self, name: &str) -> Result<(Box<PersistentVolume>, PathBuf), VolumeError> {
        if let Placement::Elsewhere(node) = &self.placement {
            return Err(VolumeError::Invalid(format!(
                "volume {name} is on node {node}: run the restore there, or `engenho expel {node}` if it is gone"
            )));
        }
        let is_same = self.volume == name;
        self.bound.filter(|_| is_same).ok_or_else(|| changed(name))
    }
}

fn changed(name: &str) -> VolumeError {
    VolumeError::Invalid(format!("the binding of volume {name} has changed: repeat the restore"))
}

/// Restores claims onto this node.
#[derive(Clone)]
pub struct Restorer {
    inventory: Inventory,
    client: Client,
    node_name: String,
}

impl Restorer {
    /// `client` must be allowed to write PersistentVolumes and claims.
    pub fn on_node(inventory: Inventory, client: Client, node_name: &str) -> Self {
        Self {
            inventory,
            client,
            node_name: node_name.to_owned(),
        }
    }

    fn volumes(&self) -> Api<PersistentVolume> {
        self.client.all()
    }

    fn nodes(&self) -> Api<Node> {
        self.client.all()
    }

    fn claims(&self, namespace: &str) -> Api<PersistentVolumeClaim> {
        self.client.namespaced(namespace)
    }

    /// Creates a claim for this node. Its pods, which may already exist, wait until a restore succeeds.
    ///
    /// # Errors
    /// The claim exists, or a request or system call failed.
    pub async fn create_claim(&self, mut claim: PersistentVolumeClaim) -> Result<PersistentVolumeClaim, VolumeError> {
        let records = self.inventory.live.clone();
        let _lock = blocking(move || VolumeLock::take(&records, NEW_CLAIM, File::try_lock)).await?;
        let annotations = claim.metadata.annotations.get_or_insert_default();
        annotations.insert(SELECTED_NODE.into(), self.node_name.clone());
        let claims = self.claims(claim.metadata.namespace.as_deref().unwrap_or_default());
        let claim = with_timeout(claims.create(&claim)).await?;
        let (records, name) = (self.inventory.live.clone(), new_volume_name(&claim));
        blocking(move || records.hold(&name)).await?;
        Ok(claim)
    }

    /// Finds a claim's volume, and changes nothing.
    ///
    /// # Errors
    /// The claim is missing, terminating or lost, or is not a local-path claim.
    pub async fn locate(&self, namespace: &str, name: &str) -> Result<Target, VolumeError> {
        let refused = |why: &str| VolumeError::Invalid(format!("claim {namespace}/{name} {why}"));
        let claim = Box::new(with_timeout(self.claims(namespace).get(name)).await?);
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(refused("is being deleted: wait until it is gone"));
        }
        let Some(volume) = volume_name(&claim) else {
            let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.clone());
            let class = class
                .filter(|class| !class.is_empty())
                .ok_or_else(|| refused("has no StorageClass"))?;
            let class = with_timeout(self.client.all::<StorageClass>().get(&class)).await?;
            if !PROVISIONERS.contains(&class.provisioner.as_str()) && class.provisioner != MICROK8S {
                return Err(refused("does not have a local-path StorageClass"));
            }
            return Ok(Target {
                volume: new_volume_name(&claim),
                placement: Placement::Unprovisioned,
                has_data: false,
                claim,
                bound: None,
            });
        };
        if !is_component(&volume) {
            return Err(refused("has an invalid volumeName"));
        }
        let journal = self.inventory.live.journal_file(&volume);
        let live = with_timeout(self.volumes().get_opt(&volume)).await?.map(Box::new);
        let is_deleted = live.is_none();
        let found = saved_volume(journal, live.as_deref())
            .await?
            .or(live)
            .ok_or_else(|| refused("has lost its PersistentVolume: create the claim again without volumeName"))?;
        is_for(&found, &claim).map_err(VolumeError::Invalid)?;
        let path = directory_of(&found).filter(|_| is_shared(&found) || !hostnames(&found).is_empty());
        let path = path
            .ok_or_else(|| refused("is not bound to a local-path volume"))?
            .to_owned();
        let placement = match is_deleted {
            true => Placement::NodeGone,
            false => self.placement(&found).await?,
        };
        let read = path.clone();
        let has_data = blocking(move || has_data(&read)).await?;
        Ok(Target {
            volume,
            placement,
            has_data,
            claim,
            bound: Some((found, path)),
        })
    }

    async fn placement(&self, volume: &PersistentVolume) -> Result<Placement, VolumeError> {
        if is_shared(volume) {
            // The lock of one node must exclude its backups and all other restores.
            let other = match shared::node_of(volume).filter(|node| *node != self.node_name) {
                Some(node) => with_timeout(self.nodes().get_opt(node)).await?.map(|_| node.to_owned()),
                None => None,
            };
            return Ok(other.map_or(Placement::Here, Placement::Elsewhere));
        }
        if is_on(volume, &with_timeout(self.nodes().get(&self.node_name)).await?) {
            return Ok(Placement::Here);
        }
        let nodes = with_timeout(self.nodes().list(&Selector::all())).await?;
        let owner = nodes.into_iter().find(|node| is_on(volume, node));
        Ok(owner.map_or(Placement::NodeGone, |node| {
            Placement::Elsewhere(node.metadata.name.unwrap_or_default())
        }))
    }

    /// Checks that the directory of a shared volume may be created or replaced. Any other volume passes.
    async fn check_shared(
        &self,
        namespace: &str,
        claim: &str,
        volume: &PersistentVolume,
        path: &Path,
    ) -> Result<(), VolumeError> {
        if !is_shared(volume) {
            return Ok(());
        }
        let (path, records) = (path.to_owned(), self.inventory.live.clone());
        let exists = blocking(move || match is_absent(&path) {
            true => shared::require_share(&path, &records).map(|()| false),
            false => Ok(true),
        });
        // Pods wait for a missing directory.
        if !exists.await? {
            return Ok(());
        }
        let pods = with_timeout(self.client.namespaced::<Pod>(namespace).list(&Selector::all())).await?;
        shared::require_unused(&pods, claim, &self.node_name)
    }

    /// Locks a claim's volume and creates its staging directory. An unbound claim is first bound to a volume on this
    /// node, whose pods wait until a restore succeeds.
    ///
    /// # Errors
    /// As [`Restorer::locate`]; or the volume is on another node, is locked or in use, or has data without `replace`.
    pub async fn begin(&self, namespace: &str, claim: &str, replace: bool) -> Result<Restore, VolumeError> {
        let mut target = Box::pin(self.locate(namespace, claim)).await?;
        let name = target.volume.clone();
        let (records, locked) = (self.inventory.live.clone(), name.clone());
        let lock = blocking(move || VolumeLock::take(&records, &locked, File::try_lock)).await?;
        if target.placement == Placement::Unprovisioned {
            Box::pin(self.provision(namespace, claim, &target)).await?;
            target = Box::pin(self.locate(namespace, claim)).await?;
        }
        let ((volume, path), inventory) = (target.restorable(&name)?, self.inventory.clone());
        Box::pin(self.check_shared(namespace, claim, &volume, &path)).await?;
        let staging = blocking(move || {
            inventory.live.hold(&name)?;
            Staging::create(inventory, name, path, replace, lock)
        })
        .await?;
        Ok(Restore {
            restorer: self.clone(),
            namespace: namespace.to_owned(),
            claim: claim.to_owned(),
            staging: Arc::new(staging),
        })
    }

    /// Selects this node for a claim, as the scheduler would, and waits for the binding.
    async fn provision(&self, namespace: &str, claim: &str, target: &Target) -> Result<(), VolumeError> {
        let (records, name) = (self.inventory.live.clone(), target.volume.clone());
        blocking(move || records.hold(&name)).await?;
        let claims = &self.claims(namespace);
        let select = json!({"metadata": {"uid": target.claim.metadata.uid,
            "annotations": {SELECTED_NODE: self.node_name}}});
        with_timeout(claims.patch(claim, Patch::Merge(&select))).await?;
        let wait = Wait::new(format!("claim {namespace}/{claim} to be bound"), PROVISIONING_TIMEOUT);
        let bound = wait.until_some(move || async move { volume_name(&with_timeout(claims.get(claim)).await.ok()?) });
        bound
            .await
            .map(drop)
            .map_err(|error| VolumeError::Timeout(format!("{error}: see the claim's Events")))
    }
}

/// Returns the name that the provisioner gives a claim's volume.
fn new_volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

fn volume_name(claim: &PersistentVolumeClaim) -> Option<String> {
    claim.spec.as_ref()?.volume_name.clone().filter(|name| !name.is_empty())
}

/// A restore in progress. Dropping it removes the staging directory, which blocks, and unlocks the volume.
pub struct Restore {
    restorer: Restorer,
    namespace: String,
    claim: String,
    staging: Arc<Staging>,
}

impl Restore {
    /// Returns the name of the PersistentVolume.
    pub fn volume(&self) -> &str {
        &self.staging.name
    }

    /// Returns the volume's directory.
    pub fn path(&self) -> &Path {
        &self.staging.path
    }

    /// Returns the directory to fill, which becomes the volume's root.
    pub fn staging(&self) -> &Path {
        &self.staging.data
    }

    /// Moves the staged data into place, and the PersistentVolume to this node if its own is gone.
    ///
    /// Replaced data is never deleted. It becomes an orphan beside the volume, and this returns a PersistentVolume for
    /// it, which does not exist in the API.
    ///
    /// # Errors
    /// A condition of [`Restorer::begin`] no longer holds, or a request or system call failed.
    pub async fn commit(self) -> Result<Option<Box<PersistentVolume>>, VolumeError> {
        let Self {
            restorer,
            namespace,
            claim,
            staging,
        } = self;
        let name = staging.name.clone();
        let records = restorer.inventory.live.clone();
        let target = Box::pin(restorer.locate(&namespace, &claim)).await?;
        let is_here = target.placement == Placement::Here;
        let (mut volume, path) = target.restorable(&name)?;
        if path != staging.path {
            return Err(changed(&name));
        }
        Box::pin(restorer.check_shared(&namespace, &claim, &volume, &path)).await?;
        // An existing directory is replaced before the PV points to it. A missing one is created last, so that a restore
        // that was interrupted before then finds no data in its way.
        let first = staging.clone();
        let swapped = blocking(move || match is_absent(&first.path) {
            true => Ok(None),
            false => first.swap().map(Some),
        })
        .await?;
        if is_here {
            let mut mark = json!({"metadata": {"annotations": {DIRECTORY: CREATED}}});
            if is_shared(&volume) {
                mark["metadata"]["annotations"][SHARED_NODE] = restorer.node_name.as_str().into();
            }
            *volume = with_timeout(restorer.volumes().patch(&name, Patch::Merge(&mark))).await?;
        } else {
            let labels = with_timeout(restorer.nodes().get(&restorer.node_name))
                .await?
                .metadata
                .labels;
            let hostname = labels.unwrap_or_default().remove(HOSTNAME);
            let hostname =
                hostname.ok_or_else(|| VolumeError::Invalid(format!("this Node has no label {HOSTNAME}")))?;
            let new = Box::new(successor(&volume, &hostname));
            Box::pin(recreate_volume(
                &restorer.client,
                &volume,
                &new,
                records.journal_file(&name),
            ))
            .await?;
            volume = new;
        }
        blocking(move || {
            let replaced = match swapped {
                Some(replaced) => replaced,
                None => staging.swap()?,
            };
            LocalPath::new(path, &volume, &Pod::default()).set_up(&name, &records)?;
            records.end_restore(&name);
            let kept = replaced.map(|path| kept_volume(&volume, &path));
            if let Some(kept) = &kept {
                restorer.inventory.register(kept)?;
            }
            Ok(kept)
        })
        .await
    }
}

/// Returns the PV of the former data of `volume`, which is now in `path`.
fn kept_volume(volume: &PersistentVolume, path: &Path) -> Box<PersistentVolume> {
    let mut kept = Box::new(volume.clone());
    kept.metadata.name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    let annotations = kept.metadata.annotations.get_or_insert_default();
    annotations.remove(ADOPTED);
    annotations.insert(PROVISIONED_BY.into(), PROVISIONERS[0].into());
    annotations.insert(KEPT.into(), "true".into());
    let spec = kept.spec.get_or_insert_default();
    let local = spec.local.iter_mut().map(|local| &mut local.path);
    for text in local.chain(spec.host_path.iter_mut().map(|host| &mut host.path)) {
        *text = path.to_string_lossy().into_owned();
    }
    kept
}

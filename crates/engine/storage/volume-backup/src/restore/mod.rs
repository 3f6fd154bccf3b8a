//! Restore, adoption and move of claims on this machine. They run in the command's process, with an administrator's
//! credentials.

mod adopt;
mod directory;
mod filesystem;
mod image;
mod import;
mod kept;
mod lost;
mod migrate;
mod move_journal;
mod newer;
pub(crate) mod populate;
pub mod reader;
mod rebind;
pub mod records;
pub mod request;
pub(crate) mod scratch;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use engenho_client::KubeContext;
use engenho_client::{Api, Client, Kind as _, Selector};
use engenho_mounts::local_path::{DEFAULT_ROOT, Inventory, LocalVolume, Restorer, directory_of};
use engenho_replica_store::Store;
use engenho_restic::{Repository, SnapshotSize};
use engenho_volume_agent::Directories;
use engenho_volume_api::backups::VolumeBackup;
use engenho_volume_api::{Volume, handle_of, is_ours, record_restored_claims};
use foundation::human::rfc3339;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde::Serialize;
use serde_json::json;
use tokio::sync::OnceCell;

pub(crate) use self::image::parse_bytes;
pub use self::kept::Kept;
pub use self::lost::{LostClaims, Presence};
pub use self::migrate::Destination;
use crate::api::{self, ClaimEvents};
use crate::catalog::{self, Backup};
use crate::lineage::Catalog;
use crate::notice::ORPHANS_MAX;
use crate::service::duty::Peer;
use crate::tree::{BLOCK_BYTES, Usage};
use crate::{ClaimName, hooks};

/// The result of an adoption or a move.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rebound {
    /// The claim.
    pub claim: ClaimName,
    /// Name of its PersistentVolume.
    pub volume: String,
    /// False if the claim was as requested already.
    pub changed: bool,
    /// Data that was kept, and other things that the user should know.
    pub notes: Vec<String>,
}

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct Restored {
    /// Name of the claim's PersistentVolume.
    pub volume: String,
    /// The data that the restore has replaced, if there was any.
    pub replaced: Option<Kept>,
}

/// The state of a claim's data.
enum Condition {
    /// It needs no restore, for this reason.
    Intact(String),
    /// It has no data, and may never have had any.
    Empty,
    Lost,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A local-path volume.
    Directory,
    /// A volume of `engenho.io/volume`.
    Image,
    Foreign,
}

impl Kind {
    fn of(class: &StorageClass) -> Self {
        match class.provisioner.as_str() {
            provisioner if engenho_volume_api::local_path::is_provisioner(provisioner) => Self::Directory,
            provisioner if is_ours(provisioner) => Self::Image,
            _ => Self::Foreign,
        }
    }
}

/// A claim with its PersistentVolume and StorageClass, where they exist.
struct Binding {
    name: ClaimName,
    /// It has no UID if it has yet to be created.
    claim: Box<PersistentVolumeClaim>,
    volume: Option<Box<PersistentVolume>>,
    class: Option<Box<StorageClass>>,
}

impl Binding {
    fn kind(&self) -> Kind {
        match (&self.volume, &self.class) {
            (Some(volume), _) if directory_of(volume).is_some() => Kind::Directory,
            (Some(volume), _) if handle_of(volume).is_some() => Kind::Image,
            (None, Some(class)) => Kind::of(class),
            _ => Kind::Foreign,
        }
    }

    fn volume_name(&self) -> Option<&str> {
        self.claim
            .spec
            .as_ref()?
            .volume_name
            .as_deref()
            .filter(|name| !name.is_empty())
    }

    /// Fails if the claim's PersistentVolume is that of another claim.
    fn require_own_volume(&self) -> Result<()> {
        let Some(volume) = &self.volume else { return Ok(()) };
        let owner = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
        ensure!(
            owner == self.claim.uid(),
            "PersistentVolume {} is not bound to {}: check the claim's Events",
            volume.name_any(),
            self.name
        );
        Ok(())
    }

    fn line(&self) -> Vec<String> {
        let volume = self.volume.as_deref().filter(|_| self.require_own_volume().is_ok());
        crate::lineage::line_of(&self.claim, volume)
    }

    /// Makes the claim's PersistentVolume continue the line of a backup, in place of that of its former data.
    fn continue_line(&self, volume: &mut PersistentVolume, backup: &Backup) {
        let source = &backup.source;
        if !crate::lineage::continues(&self.line(), backup) {
            record_restored_claims(volume, &[&source.claim_uid, &source.line]);
        }
    }

    fn is_block(&self) -> bool {
        self.claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block")
    }

    fn access_modes(&self) -> &[String] {
        let spec = self.claim.spec.as_ref();
        spec.and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default()
    }

    /// Returns the size that the claim requests, as a quantity.
    fn request(&self) -> Option<&str> {
        let requests = self.claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
        Some(&requests.get("storage")?.0)
    }

    fn rebound(&self, volume: &str, changed: bool, notes: Vec<String>) -> Rebound {
        Rebound {
            claim: self.name.clone(),
            volume: volume.to_owned(),
            changed,
            notes,
        }
    }
}

/// The volumes of this machine, and the cluster's claims.
pub struct LocalNode {
    client: Client,
    node: String,
    inventory: Inventory,
    restorer: Restorer,
    directories: Directories,
    store: Store,
    data_path: engenho_datapath::Client,
}

/// Restores backups onto one node.
pub struct Recovery {
    local: LocalNode,
    repository: Arc<Repository>,
    is_backup_chosen: bool,
    warn: fn(&str),
    /// See [`catalog::caveats`].
    caveats: OnceCell<BTreeMap<String, &'static str>>,
}

impl Recovery {
    /// `node` is the name of the Node of the member in `data_dir`.
    pub async fn new(
        kubeconfig: &KubeContext,
        node: &str,
        data_dir: &Path,
        inventory: Inventory,
        repository: Arc<Repository>,
    ) -> Result<Self> {
        let local = LocalNode::new(kubeconfig, node, data_dir, inventory).await?;
        Ok(Self::on(local, repository))
    }

    /// Like [`Self::new`], for a node that is already connected.
    pub fn on(local: LocalNode, repository: Arc<Repository>) -> Self {
        Self {
            local,
            repository,
            is_backup_chosen: false,
            warn: |warning| tracing::warn!(warning, "restoring a volume with a warning"),
            caveats: OnceCell::new(),
        }
    }

    /// Sets the receiver of warnings, which are otherwise logged.
    pub fn set_warn(&mut self, warn: fn(&str)) {
        self.warn = warn;
    }

    /// Declares that the user has named the backup, so that newer orphaned data is a warning and not an error.
    pub fn set_backup_chosen(&mut self, is_chosen: bool) {
        self.is_backup_chosen = is_chosen;
    }

    /// Returns the backup of `claim` with this ID, or else the newest of its line.
    pub async fn choose(
        &self,
        catalog: &Catalog,
        cluster: &str,
        claim: &ClaimName,
        id: Option<&str>,
    ) -> Result<Backup> {
        let line = Box::pin(self.local.binding_by_name(claim)).await?.line();
        catalog.choose(cluster, claim, &line, id).cloned()
    }

    /// Restores a backup into `claim`, which is created if it is missing. The data that it replaces is kept.
    ///
    /// It fails if an orphaned, retained or kept volume of the claim is newer than the backup.
    pub async fn restore(&self, claim: &ClaimName, backup: &Backup, may_replace: bool) -> Result<Restored> {
        let local = &self.local;
        let source = &backup.source;
        let object = match local.claim(claim).await? {
            Some(object) => object,
            None => new_claim(
                claim,
                &source.storage_class,
                &source.capacity,
                &source.access_mode,
                source.block,
            )?,
        };
        let mut binding = local.binding(claim, object).await?;
        ensure!(
            binding.is_block() == source.block,
            "{claim} cannot hold this backup: use a claim with the volumeMode {}",
            volume_mode(source.block)
        );
        let lock = match binding.kind() {
            Kind::Directory => None,
            Kind::Image => Some(Box::pin(local.lock_imports(None)).await?),
            Kind::Foreign => return Err(foreign(&binding)),
        };
        let is_new = binding.claim.metadata.uid.is_none();
        let repository = Arc::clone(&self.repository);
        let id = backup.id.clone();
        // The claim is created before its data is read.
        let is_suspect = blocking(move || Ok(is_new && !repository.damaged_among(&[id])?.is_empty()));
        let repository = Arc::clone(&self.repository);
        let id = backup.id.clone();
        let measured = blocking(move || Ok(usage_of(&repository.size(&id)?)));
        // Each of them waits for several round trips to the repository.
        let (checked, is_suspect, measured) =
            tokio::join!(Box::pin(self.check_backup(&binding, backup)), is_suspect, measured);
        checked?;
        if is_suspect.map_err(unchanged)? {
            // It reads all of the backup, so a refusal must not wait for it.
            let repository = Arc::clone(&self.repository);
            let id = backup.id.clone();
            let verified = blocking(move || Ok(repository.verify(&id).map(drop)?));
            verified.await.map_err(unchanged)?;
        }
        let content = Content {
            repository: &self.repository,
            backup,
            usage: measured.map_err(unchanged)?,
        };
        let (volume, replaced) = match &lock {
            None => Box::pin(local.restore_directory(&mut binding, content, may_replace)).await?,
            Some(lock) => Box::pin(local.restore_image(lock, &mut binding, content, may_replace)).await?,
        };
        let message = format!("Restored backup {:.8} on node {}", backup.id, local.node);
        local.record_event(&binding, "VolumeRestored", &message).await;
        let replaced = match replaced {
            Some(name) => Some(Box::pin(local.await_kept(name)).await),
            None => None,
        };
        Ok(Restored { volume, replaced })
    }

    /// Fails or warns if the backup is not the best data that the claim can get.
    async fn check_backup(&self, binding: &Binding, backup: &Backup) -> Result<()> {
        let claim = &binding.name;
        let source = Box::pin(self.local.binding_by_name(&backup.source.claim)).await?;
        if let Some(newer) = Box::pin(self.local.newer_data(&source, backup)).await? {
            ensure!(
                self.is_backup_chosen,
                "{}: run {}, or restore {claim} by name with --backup {:.8}",
                newer.description,
                newer.command,
                backup.id
            );
            (self.warn)(&format!(
                "{claim}: {}; {} brings it back",
                newer.description, newer.command
            ));
        }
        for peer in self.local.nodes().await?.iter().map(Peer::of) {
            let reason = match peer {
                _ if self.is_backup_chosen || peer.name == self.local.node => continue,
                Peer { is_ready: false, .. } => "is not ready",
                _ if peer.notice.orphans.len() >= ORPHANS_MAX => "has more orphans than it can publish",
                _ => continue,
            };
            (self.warn)(&format!(
                "{claim}: node {} {reason}, so newer data there may go unnoticed: run `engenho volume list` on it",
                peer.name
            ));
        }
        let repository = Arc::clone(&self.repository);
        let list = || blocking(move || catalog::caveats(&repository));
        if let Some(caveat) = self.caveats.get_or_try_init(list).await?.get(&backup.id) {
            (self.warn)(&format!("{claim}: backup {:.8} {caveat}", backup.id));
        }
        Ok(())
    }
}

/// A backup to restore.
#[derive(Clone, Copy)]
struct Content<'a> {
    repository: &'a Arc<Repository>,
    backup: &'a Backup,
    usage: Usage,
}

/// Returns a sentence on a later backup than `chosen` that the cluster has recorded of its claim.
pub fn later_record(records: &[VolumeBackup], chosen: &Backup) -> Option<String> {
    let claim = chosen.source.claim.to_string();
    let last = records.iter().find(|record| record.claim == claim)?.last.as_ref()?;
    (last.id != chosen.id && last.time_ms > chosen.time_ms).then(|| {
        format!(
            "the last backup of {claim}, of {}, is in another repository or was deleted, and that in this one is of {}",
            rfc3339(last.time_ms),
            rfc3339(chosen.time_ms)
        )
    })
}

fn usage_of(size: &SnapshotSize) -> Usage {
    Usage {
        bytes: size.allocated_bytes + size.directories * BLOCK_BYTES,
        inodes: size.inodes,
    }
}

impl LocalNode {
    /// `node` is the name of the Node of the member in `data_dir`.
    pub async fn new(kubeconfig: &KubeContext, node: &str, data_dir: &Path, inventory: Inventory) -> Result<Self> {
        let client = Client::from(kube::Client::try_from(kubeconfig.load().await?)?);
        let local = Self::with_client(client, node, data_dir, inventory);
        local.own_node().await?;
        Ok(local)
    }

    /// Like [`Self::new`], with a client of the member itself.
    pub fn with_client(client: Client, node: &str, data_dir: &Path, inventory: Inventory) -> Self {
        let directories = Directories::new(data_dir);
        Self {
            restorer: Restorer::on_node(inventory.clone(), client.clone(), node),
            client,
            node: node.to_owned(),
            inventory,
            data_path: directories.client(),
            store: Store::new(&directories.store),
            directories,
        }
    }

    async fn own_node(&self) -> Result<Box<Node>> {
        match self.get(&self.node).await? {
            Some(node) => Ok(node),
            None => bail!("{} has no Node: run the command on a member that runs pods", self.node),
        }
    }

    async fn nodes(&self) -> Result<Vec<Node>> {
        api::call("list the Nodes", self.client.all::<Node>().list(&Selector::all())).await
    }

    async fn condition(&self, binding: &Binding) -> Result<Condition> {
        let condition = match binding.kind() {
            _ if binding.claim.metadata.deletion_timestamp.is_some() => {
                return Ok(Condition::Intact("it is being deleted".to_owned()));
            }
            Kind::Directory => Box::pin(self.directory_condition(&binding.name)).await?,
            Kind::Image => Box::pin(self.image_condition(binding)).await?,
            Kind::Foreign => Condition::Intact("it has no built-in provisioner".to_owned()),
        };
        if let (Condition::Intact(_), Some(volume)) = (&condition, &binding.volume)
            && let Some(hold) = self.inventory.hold_of(volume)?
        {
            bail!("{hold}");
        }
        Ok(condition)
    }

    async fn record_event(&self, binding: &Binding, reason: &str, message: &str) {
        let events = ClaimEvents {
            client: &self.client,
            node: &self.node,
            claim: &binding.name,
            uid: &binding.claim.uid().unwrap_or_default(),
        };
        events.record("Normal", reason, message).await;
    }

    /// Returns the local-path volumes of this machine.
    async fn directories(&self) -> Result<Vec<LocalVolume>> {
        let inventory = self.inventory.clone();
        blocking(move || Ok(inventory.list(&[DEFAULT_ROOT.into()]))).await
    }

    /// Returns the pods that refer to a claim, including those that have ended.
    async fn pods_of(&self, claim: &ClaimName) -> Result<Vec<Pod>> {
        let pods = self.client.namespaced::<Pod>(&claim.namespace);
        let mut pods = api::call("list the claim's pods", pods.list(&Selector::all())).await?;
        pods.retain(|pod| hooks::uses(pod, &claim.name));
        Ok(pods)
    }

    async fn claim(&self, claim: &ClaimName) -> Result<Option<Box<PersistentVolumeClaim>>> {
        let found = api::call("read the claim", self.claims(claim).get_opt(&claim.name)).await?;
        Ok(found.map(Box::new))
    }

    async fn binding(&self, name: &ClaimName, claim: Box<PersistentVolumeClaim>) -> Result<Binding> {
        let spec = claim.spec.clone().unwrap_or_default();
        let mut binding = Binding {
            name: name.clone(),
            claim,
            volume: self.get(&spec.volume_name.unwrap_or_default()).await?,
            class: self.get(&spec.storage_class_name.unwrap_or_default()).await?,
        };
        self.resume(&mut binding).await?;
        Ok(binding)
    }

    /// The claim of the result is empty if it does not exist.
    async fn binding_by_name(&self, name: &ClaimName) -> Result<Binding> {
        let claim = self.claim(name).await?.unwrap_or_default();
        self.binding(name, claim).await
    }

    fn claims(&self, claim: &ClaimName) -> Api<PersistentVolumeClaim> {
        self.client.namespaced(&claim.namespace)
    }

    async fn get<K: engenho_client::Kind>(&self, name: &str) -> Result<Option<Box<K>>> {
        read(self.client.all(), name).await
    }

    async fn volume(&self, name: &str) -> Result<Option<Box<Volume>>> {
        read(self.client.custom(""), name).await
    }
}

/// Reads a cluster-scoped object. `name` can be any text from a claim.
async fn read<K: Send>(objects: Api<K>, name: &str) -> Result<Option<Box<K>>> {
    if !crate::claim::is_subdomain(name) {
        return Ok(None);
    }
    Ok(api::call("read from the API", objects.get_opt(name))
        .await?
        .map(Box::new))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

pub(crate) fn has_ended(pod: &Pod) -> bool {
    matches!(
        pod.status.as_ref().and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    )
}

pub(crate) fn reclaim_policy(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref()
}

/// Returns whether a PersistentVolume keeps the data of a deleted claim.
pub(crate) fn is_retained(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    phase == Some("Released") && reclaim_policy(volume) == Some("Retain")
}

/// Returns a name of the form that the provisioners use.
fn new_volume_name() -> String {
    let id = format!("{:032x}", fastrand::u128(..));
    format!(
        "pvc-{}-{}-{}-{}-{}",
        &id[..8],
        &id[8..12],
        &id[12..16],
        &id[16..20],
        &id[20..]
    )
}

/// The reason to refuse a restore without `--yes`.
const HAS_DATA: &str = "its volume has data; pass --yes to replace that data, which is then kept for a day";

fn refusal(verb: &str, claim: &ClaimName, reason: &str) -> anyhow::Error {
    foundation::failure::refused(format!("refusing to {verb} {claim}: {reason}"))
}

fn foreign(binding: &Binding) -> anyhow::Error {
    let class = binding
        .claim
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.as_deref());
    anyhow::anyhow!(
        "the StorageClass {:?} of {} is missing or has no built-in provisioner: create the claim with another class",
        class.unwrap_or_default(),
        binding.name
    )
}

/// The failure to write a new volume. It is a single message, because only the advice of the outermost error becomes
/// the command's hint.
#[derive(Debug, thiserror::Error)]
#[error("failed to write the new volume, so the data of the claim is unchanged: {0:#}")]
struct Unchanged(anyhow::Error);

fn unchanged(cause: impl Into<anyhow::Error>) -> anyhow::Error {
    Unchanged(cause.into()).into()
}

/// Returns whether a restore has failed because its backup is damaged.
pub fn is_damage(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<Unchanged>() {
        Some(Unchanged(cause)) => is_damage(cause),
        None => error.downcast_ref().is_some_and(engenho_restic::Error::is_damage),
    }
}

fn in_use(user: &str) -> String {
    format!("{user} uses its volume; stop the claim's pods, and pass --yes")
}

fn volume_mode(is_block: bool) -> &'static str {
    if is_block { "Block" } else { "Filesystem" }
}

fn new_claim(
    claim: &ClaimName,
    class: &str,
    capacity: &str,
    access_mode: &str,
    is_block: bool,
) -> Result<Box<PersistentVolumeClaim>> {
    let claim = json!({
        "metadata": {"namespace": claim.namespace, "name": claim.name},
        "spec": {
            "accessModes": [access_mode],
            "storageClassName": class,
            "volumeMode": volume_mode(is_block),
            "resources": {"requests": {"storage": capacity}},
        },
    });
    Ok(Box::new(PersistentVolumeClaim::from_exact_json(&serde_json::to_vec(
        &claim,
    )?)?))
}

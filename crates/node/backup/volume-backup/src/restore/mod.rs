//! Restore of claims onto this machine. It runs in the command's process, with an administrator's credentials.

mod directory;
mod image;
mod import;
mod rebind;

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use engenho_admin::remote::KubeContext;
use engenho_client::{Api, Client, Kind as _, Selector};
use engenho_mounts::local_path::{Inventory, PROVISIONERS, Restorer, directory_of};
use engenho_replica_store::Store;
use engenho_restic::Repository;
use engenho_volume_agent::Directories;
use engenho_volume_api::{Volume, handle_of, is_ours};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde_json::json;

use crate::ClaimName;
use crate::api::{self, ClaimEvents};
use crate::catalog::{self, Backup, Source};

/// The work of `restore --all`.
#[derive(Default)]
pub struct LostClaims {
    /// The backup of each claim to restore.
    pub backups: Vec<Backup>,
    /// The claims that need no restore here, each with the reason.
    pub skipped: Vec<(ClaimName, String)>,
    /// The claims that may lack their data, and cannot be restored.
    pub failed: Vec<(ClaimName, anyhow::Error)>,
}

/// The state of a claim's data.
enum Condition {
    /// It needs no restore, for this reason.
    Intact(String),
    /// It has no data, and may never have had any.
    Empty,
    Lost,
}

enum Kind {
    /// A local-path volume.
    Directory,
    /// A volume of `engenho.io/volume`.
    Image,
    Foreign,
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
            (None, Some(class)) if PROVISIONERS.contains(&class.provisioner.as_str()) => Kind::Directory,
            (None, Some(class)) if is_ours(&class.provisioner) => Kind::Image,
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
}

/// Restores backups onto one node.
pub struct Recovery {
    client: Client,
    node: String,
    inventory: Inventory,
    restorer: Restorer,
    store: Store,
    repository: Arc<Repository>,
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
        let client = Client::from(kube::Client::try_from(kubeconfig.load().await?)?);
        let recovery = Self {
            restorer: Restorer::on_node(inventory.clone(), client.clone(), node),
            client,
            node: node.to_owned(),
            inventory,
            store: Store::new(Directories::new(data_dir).store),
            repository,
        };
        ensure!(
            recovery.get::<Node>(node).await?.is_some(),
            "{node} has no Node: run the command on a member that runs pods"
        );
        Ok(recovery)
    }

    /// Returns the claims that lack their data. They are matched by UID, so a new claim never gets a namesake's data.
    /// With `from_node`, only the claims that this node backed up last count.
    pub async fn lost_claims(&self, backups: &[Backup], cluster: &str, from_node: Option<&str>) -> Result<LostClaims> {
        ensure!(
            from_node.is_none_or(|node| backups.iter().any(|backup| backup.source.node == node)),
            "the repository has no backup from that node: run `engenho volume backups` to list them"
        );
        let claims = self.client.all::<PersistentVolumeClaim>();
        let claims = api::call("list the claims", claims.list(&Selector::all())).await?;
        let mut lost = LostClaims::default();
        for object in claims.into_iter().map(Box::new) {
            let claim = ClaimName {
                namespace: object.namespace().unwrap_or_default(),
                name: object.name_any(),
            };
            let uid = object.uid().unwrap_or_default();
            let own = Vec::from_iter(backups.iter().filter(|backup| backup.source.claim_uid == uid).cloned());
            if from_node.is_some() && from_node != own.last().map(|backup| backup.source.node.as_str()) {
                continue;
            }
            match Box::pin(self.condition(&claim, object)).await {
                Ok(Condition::Intact(reason)) => lost.skipped.push((claim, reason)),
                Ok(Condition::Empty) if own.last().is_none_or(|backup| backup.bytes == 0) => {
                    lost.skipped
                        .push((claim, "it is empty, and has no recent backup with data".to_owned()));
                }
                Ok(_) => match catalog::choose(&own, cluster, &claim, None) {
                    Ok(backup) => lost.backups.push(backup.clone()),
                    Err(error) => lost.failed.push((claim, error.context("its data is lost"))),
                },
                Err(error) => lost.failed.push((claim, error)),
            }
        }
        Ok(lost)
    }

    async fn condition(&self, name: &ClaimName, claim: Box<PersistentVolumeClaim>) -> Result<Condition> {
        let binding = self.binding(name, claim).await?;
        match binding.kind() {
            _ if binding.claim.metadata.deletion_timestamp.is_some() => {
                Ok(Condition::Intact("it is being deleted".to_owned()))
            }
            Kind::Directory => Box::pin(self.directory_condition(name)).await,
            Kind::Image => Box::pin(self.image_condition(&binding)).await,
            Kind::Foreign => Ok(Condition::Intact("it has no built-in provisioner".to_owned())),
        }
    }

    /// Restores a backup into `claim`, which is created if it is missing. Returns the name of the PersistentVolume.
    pub async fn restore(&self, claim: &ClaimName, backup: &Backup, may_replace: bool) -> Result<String> {
        let found = api::call("read the claim", self.claims(claim).get_opt(&claim.name))
            .await?
            .map(Box::new);
        let object = found.map_or_else(|| new_claim(claim, &backup.source), Ok)?;
        let (mode, spec) = (volume_mode(&backup.source), object.spec.clone().unwrap_or_default());
        ensure!(
            spec.volume_mode.as_deref() == Some(mode),
            "{claim} cannot hold this backup: use a claim with the volumeMode {mode}"
        );
        let mut binding = self.binding(claim, object).await?;
        let volume = match binding.kind() {
            Kind::Directory => Box::pin(self.restore_directory(&mut binding, backup, may_replace)).await?,
            Kind::Image => Box::pin(self.restore_image(&mut binding, backup, may_replace)).await?,
            Kind::Foreign => bail!(
                "the StorageClass {:?} of {claim} is missing or has no built-in provisioner: create the claim with another class",
                spec.storage_class_name.unwrap_or_default()
            ),
        };
        let events = ClaimEvents {
            client: &self.client,
            node: &self.node,
            claim,
            uid: &binding.claim.uid().unwrap_or_default(),
        };
        let message = format!("Restored backup {:.8} on node {}", backup.id, self.node);
        events.record("Normal", "VolumeRestored", &message).await;
        Ok(volume)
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

/// The reason to refuse a restore without `--yes`.
const HAS_DATA: &str = "its volume has data; pass --yes to replace that data";

fn refusal(claim: &ClaimName, reason: &str) -> anyhow::Error {
    engenho_host::failure::refused(format!("refusing to restore {claim}: {reason}"))
}

/// Returns a single message, because only the advice of the outermost error becomes the command's hint.
fn unchanged(cause: impl std::fmt::Display) -> anyhow::Error {
    anyhow::anyhow!("failed to restore the claim, whose data is unchanged: {cause:#}")
}

fn in_use(user: &str) -> String {
    format!("{user} uses its volume; stop the claim's pods, and pass --yes")
}

fn volume_mode(source: &Source) -> &'static str {
    if source.block { "Block" } else { "Filesystem" }
}

fn new_claim(claim: &ClaimName, source: &Source) -> Result<Box<PersistentVolumeClaim>> {
    let claim = json!({
        "metadata": {"namespace": claim.namespace, "name": claim.name},
        "spec": {
            "accessModes": [source.access_mode],
            "storageClassName": source.storage_class,
            "volumeMode": volume_mode(source),
            "resources": {"requests": {"storage": source.capacity}},
        },
    });
    Ok(Box::new(PersistentVolumeClaim::from_exact_json(&serde_json::to_vec(
        &claim,
    )?)?))
}

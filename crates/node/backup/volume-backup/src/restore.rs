//! Restore of claims onto this machine. It runs in the command's process, with an administrator's credentials.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use engenho_admin::remote::KubeContext;
use engenho_host::failure::refused;
use engenho_mounts::local_path::{Inventory, Placement, Restorer, VolumeState};
use engenho_restic::Repository;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::ClaimName;
use crate::api::{self, ClaimEvents};
use crate::catalog::{self, Backup, Source};

/// The work of `restore --all`.
#[derive(Default)]
pub struct LostClaims {
    /// The backup of each claim to restore.
    pub backups: Vec<Backup>,
    /// The claims that are left alone, each with the reason.
    pub skipped: Vec<(ClaimName, String)>,
}

/// Restores backups onto one node.
pub struct Recovery {
    client: kube::Client,
    node: String,
    inventory: Inventory,
    restorer: Restorer,
    repository: Arc<Repository>,
}

impl Recovery {
    /// `node` is the name of this machine's Node.
    pub async fn new(
        kubeconfig: &KubeContext,
        node: &str,
        inventory: Inventory,
        repository: Arc<Repository>,
    ) -> Result<Self> {
        let client = kube::Client::try_from(kubeconfig.load().await?)?;
        let restorer = Restorer::new(inventory.clone(), client.clone(), node);
        Ok(Self {
            client,
            node: node.to_owned(),
            inventory,
            restorer,
            repository,
        })
    }

    /// Returns the claims that lack their data. They are matched by UID, so a new claim never gets a namesake's data.
    pub async fn lost_claims(&self, backups: &[Backup], cluster: &str) -> Result<LostClaims> {
        let claims = Api::<PersistentVolumeClaim>::all(self.client.clone());
        let claims = api::call("list the claims", claims.list(&ListParams::default())).await?;
        let mut present = self.inventory.list(&[]);
        present.retain(|volume| volume.state == VolumeState::Present);
        let mut lost = LostClaims::default();
        for object in claims.items {
            let claim = ClaimName {
                namespace: object.namespace().unwrap_or_default(),
                name: object.name_any(),
            };
            let uid = object.uid().unwrap_or_default();
            let own: Vec<Backup> = backups
                .iter()
                .filter(|backup| backup.source.claim_uid == uid)
                .cloned()
                .collect();
            let target = match Box::pin(self.restorer.locate(&claim.namespace, &claim.name)).await {
                Ok(target) => target,
                Err(error) => {
                    lost.skipped.push((claim, error.to_string()));
                    continue;
                }
            };
            let is_present = present.iter().any(|volume| volume.name == target.volume);
            let reason = match (&target.placement, catalog::choose(&own, cluster, &claim, None)) {
                (Placement::Elsewhere(node), _) => elsewhere(node),
                _ if target.has_data => "it has data on this machine".to_owned(),
                (_, Err(error)) => error.to_string(),
                (Placement::Here, Ok(backup)) if is_present && backup.bytes == 0 => "its backup is empty".to_owned(),
                (_, Ok(backup)) => {
                    lost.backups.push(backup.clone());
                    continue;
                }
            };
            lost.skipped.push((claim, reason));
        }
        Ok(lost)
    }

    /// Restores a backup into `claim`, which is created if it is missing. Returns the volume's directory.
    pub async fn restore(&self, claim: &ClaimName, backup: &Backup, may_replace: bool) -> Result<PathBuf> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &claim.namespace);
        let object = match api::call("read the claim", claims.get_opt(&claim.name)).await? {
            Some(object) => {
                Box::pin(self.check(claim, may_replace)).await?;
                object
            }
            None => {
                let new = new_claim(claim, &backup.source)?;
                api::call("create the claim", claims.create(&PostParams::default(), &new)).await?
            }
        };
        let uid = object.uid().unwrap_or_default();
        let restore = Box::pin(self.restorer.begin(&claim.namespace, &claim.name, may_replace)).await?;
        let (path, staging) = (restore.path().to_owned(), restore.staging().to_owned());
        let (repository, id) = (Arc::clone(&self.repository), backup.id.clone());
        let copied = tokio::task::spawn_blocking(move || repository.restore(&id, &staging)).await?;
        copied.with_context(|| format!("failed to restore {claim}, whose data is unchanged"))?;
        Box::pin(restore.commit()).await?;
        let events = ClaimEvents {
            client: &self.client,
            node: &self.node,
            claim,
            uid: &uid,
        };
        let message = format!("Restored backup {:.8} on node {}", backup.id, self.node);
        events.record("Normal", "VolumeRestored", &message).await;
        Ok(path)
    }

    /// Refuses early, with the right exit code. The [`Restorer`] checks the same under its lock.
    async fn check(&self, claim: &ClaimName, may_replace: bool) -> Result<()> {
        let target = self.restorer.locate(&claim.namespace, &claim.name).await?;
        let reason = match (&target.placement, self.inventory.user_of(&target.volume)) {
            (Placement::Elsewhere(node), _) => elsewhere(node),
            (_, Some(user)) if target.has_data => {
                format!("{user} uses its volume; stop the claim's pods, and pass --yes")
            }
            _ if target.has_data && !may_replace => "its volume has data; pass --yes to replace that data".to_owned(),
            _ => return Ok(()),
        };
        Err(refused(format!("refusing to restore {claim}: {reason}")))
    }
}

fn elsewhere(node: &str) -> String {
    format!("its volume is on node {node}; run the command there, or `engenho expel {node}` if that machine is lost")
}

fn new_claim(claim: &ClaimName, source: &Source) -> Result<PersistentVolumeClaim> {
    Ok(serde_json::from_value(json!({
        "metadata": {"namespace": claim.namespace, "name": claim.name},
        "spec": {
            "accessModes": [source.access_mode],
            "storageClassName": source.storage_class,
            "resources": {"requests": {"storage": source.capacity}},
        },
    }))?)
}

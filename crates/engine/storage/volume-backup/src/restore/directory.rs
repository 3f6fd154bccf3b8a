//! Restore of local-path volumes.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use engenho_client::Patch;
use engenho_mounts::local_path::{Placement, VolumeState};
use engenho_volume_api::record_replaced_data;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use serde_json::json;

use super::kept::{reserve_beside, room_to_keep};
use super::{Binding, Condition, Content, HAS_DATA, LocalNode, blocking, has_ended, in_use, refusal, unchanged};
use crate::catalog::Backup;
use crate::{ClaimName, api};

impl LocalNode {
    pub(super) async fn directory_condition(&self, claim: &ClaimName) -> Result<Condition> {
        let target = Box::pin(self.restorer.locate(&claim.namespace, &claim.name)).await?;
        let mut volumes = self.inventory.list(&[]).into_iter();
        let is_present = volumes.any(|volume| volume.name == target.volume && volume.state == VolumeState::Present);
        Ok(match &target.placement {
            Placement::Elsewhere(node) => {
                let status = self.get::<Node>(node).await?.and_then(|node| node.status);
                let conditions = status.and_then(|status| status.conditions).unwrap_or_default();
                ensure!(
                    conditions
                        .iter()
                        .any(|one| one.type_ == "Ready" && one.status == "True"),
                    elsewhere(node)
                );
                Condition::Intact(elsewhere(node))
            }
            Placement::NodeGone if target.has_data => {
                bail!("its node is gone, but this machine has data of it: restore it by name with --yes")
            }
            Placement::Here if target.has_data => Condition::Intact("it has data on this machine".to_owned()),
            Placement::Here if is_present || !target.was_used() => Condition::Empty,
            Placement::Unprovisioned => Condition::Empty,
            Placement::Here | Placement::NodeGone => Condition::Lost,
        })
    }

    /// Returns the name of the PersistentVolume, and that of the replaced data.
    pub(super) async fn restore_directory(
        &self,
        binding: &mut Binding,
        content: Content<'_>,
        may_replace: bool,
    ) -> Result<(String, Option<String>)> {
        let claim = &binding.name;
        match binding.claim.metadata.uid {
            Some(_) => Box::pin(self.check_directory(claim, may_replace)).await?,
            None => *binding.claim = Box::pin(self.restorer.create_claim((*binding.claim).clone())).await?,
        }
        let restore = Box::pin(self.restorer.begin(&claim.namespace, &claim.name, may_replace)).await?;
        let (volume, staging) = (restore.volume().to_owned(), restore.staging().to_owned());
        let repository = Arc::clone(content.repository);
        let id = content.backup.id.clone();
        let needed_bytes = content.usage.bytes;
        let kept = self.kept_data().await;
        let has_data = std::fs::read_dir(restore.path()).is_ok_and(|mut entries| entries.next().is_some());
        let name = claim.clone();
        let copied = blocking(move || {
            if has_data {
                room_to_keep(
                    &name,
                    kept.require_space(&staging, needed_bytes, reserve_beside(&staging)?),
                )?;
            } else {
                kept.require_space(&staging, needed_bytes, 0)?;
            }
            Ok(repository.restore(&id, &staging)?)
        });
        copied.await.map_err(unchanged)?;
        let replaced = Box::pin(restore.commit()).await?;
        let recorded = Box::pin(self.record_restore(binding, &volume, content.backup, replaced.as_deref())).await;
        recorded.context("the claim is restored, and any former data is an orphan: see `engenho volume list`")?;
        Ok((volume, replaced.map(|replaced| replaced.name_any())))
    }

    /// Records the line of the new data in its PersistentVolume, ends its hold, and has the replaced data kept.
    async fn record_restore(
        &self,
        binding: &Binding,
        name: &str,
        backup: &Backup,
        replaced: Option<&PersistentVolume>,
    ) -> Result<()> {
        let live = self.get::<PersistentVolume>(name).await?;
        let live = live.context("its PersistentVolume is gone")?;
        let mut next = live.clone();
        binding.continue_line(&mut next, backup);
        if let Some(replaced) = replaced {
            record_replaced_data(replaced, &mut next);
        }
        if let Some(hold) = self.inventory.hold_of(&live)? {
            let (key, value) = hold.release();
            next.annotations_mut().insert(key.to_owned(), value.to_owned());
        }
        let changed = next.annotations_mut();
        changed.retain(|key, value| live.annotations().get(key) != Some(value));
        if !changed.is_empty() {
            let patch = json!({"metadata": {"uid": live.uid(), "annotations": changed}});
            let volumes = self.client.all::<PersistentVolume>();
            api::call("update the PersistentVolume", volumes.patch(name, Patch::Merge(&patch))).await?;
        }
        Ok(())
    }

    /// Refuses early, with the right exit code. The restorer checks the same under its lock.
    async fn check_directory(&self, claim: &ClaimName, may_replace: bool) -> Result<()> {
        let target = Box::pin(self.restorer.locate(&claim.namespace, &claim.name)).await?;
        let reason = match (&target.placement, self.inventory.user_of(&target.volume)) {
            (Placement::Elsewhere(node), _) => elsewhere(node),
            (_, Some(user)) if target.has_data => in_use(&Box::pin(self.name_of_user(claim, user)).await),
            _ if target.has_data && !may_replace => HAS_DATA.to_owned(),
            _ => return Ok(()),
        };
        Err(refusal("restore", claim, &reason))
    }

    /// Returns a pod of the claim by name, or else `user`. The inventory knows pods only by their UID.
    async fn name_of_user(&self, claim: &ClaimName, user: String) -> String {
        let pods = self.pods_of(claim).await.unwrap_or_default();
        let name = pods
            .into_iter()
            .find(|pod| !has_ended(pod))
            .and_then(|pod| pod.metadata.name);
        name.map_or(user, |name| format!("pod {name}"))
    }
}

fn elsewhere(node: &str) -> String {
    format!(
        "its volume is on node {node}; run the command there, or `engenho expel {node}` if that machine is lost, \
         with --disk-is-safe if its disk is destroyed or still yours"
    )
}

//! Completion of a move that release 0.4.0 left interrupted. It kept its journal on the machine.

use anyhow::{Context, Result, ensure};
use engenho_client::Patch;
use engenho_mounts::local_path::directory_of;
use engenho_volume_api::{SavedBinding, SwitchCommit};
use foundation::finding::Finding;
use foundation::versioned::Format;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::import::ImportLock;
use super::migrate::{Claim, Destination, STAGED, staging};
use super::{Binding, LocalNode, Rebound, reclaim_policy};
use crate::{ClaimName, api};

pub(super) const FILE: &str = "move.json";
const FORMAT: Format = Format { version: 1 };

/// The journal of a move to another class, from before the old claim is deleted until the new one is bound.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Journal {
    name: ClaimName,
    #[serde(with = "engenho_client::typed::embedded")]
    claim: PersistentVolumeClaim,
    #[serde(with = "engenho_client::typed::embedded")]
    persistent_volume: PersistentVolume,
    /// Name of the new PersistentVolume.
    successor: String,
    /// Its reclaim policy.
    policy: String,
}

/// Returns the finding about this machine's journal, if it has one.
pub(super) fn finding(lock: &ImportLock) -> Result<Option<Finding>> {
    let journal = FORMAT.read::<Box<Journal>>(&lock.directory.join(FILE))?;
    Ok(journal.map(|journal| {
        let name = &journal.name;
        Finding::warning(
            "VolumeMoveInterrupted",
            format!("the move of claim {name} was interrupted before the upgrade"),
            format!("repeat `engenho volume move {name}` on this machine"),
        )
    }))
}

impl LocalNode {
    /// Finishes the move in the journal, or undoes it if its claim is untouched. Returns the result of a finished one.
    pub(super) async fn settle_journal(
        &self,
        lock: &ImportLock,
        claim: &ClaimName,
        to: &Destination,
    ) -> Result<Option<Rebound>> {
        let path = lock.directory.join(FILE);
        let Some(journal) = FORMAT.read::<Box<Journal>>(&path)? else {
            return Ok(None);
        };
        let name = &journal.name;
        let live = self.claim(name).await?;
        let is_old = live.as_ref().is_some_and(|live| live.uid() == journal.claim.uid());
        if is_old && live.iter().all(|live| live.metadata.deletion_timestamp.is_none()) {
            self.restore_policy(&journal.persistent_volume).await?;
            foundation::versioned::remove(&path)?;
            return Ok(None);
        }
        let is_new = |live: &PersistentVolumeClaim| {
            live.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) == Some(&journal.successor)
        };
        let give_up = format!(
            "or remove {} and run `engenho volume adopt` for the data of {}",
            path.display(),
            journal.persistent_volume.name_any()
        );
        ensure!(
            name == claim,
            "the move of {name} was interrupted: repeat it, {give_up}"
        );
        ensure!(
            is_old || live.as_deref().is_none_or(is_new),
            "{name} was created again during its move: delete the new claim and repeat the command, {give_up}"
        );
        let old = Binding {
            name: name.clone(),
            claim: Box::new(journal.claim.clone()),
            volume: Some(Box::new(journal.persistent_volume.clone())),
            class: None,
        };
        let moved = match self.get::<PersistentVolume>(&journal.successor).await? {
            Some(new) => {
                let live = live.with_context(|| format!("the new claim was deleted: create it again, {give_up}"))?;
                Box::pin(self.hand_over(&old, &journal, &live, new)).await?
            }
            None => {
                let class = to.class.as_ref();
                let class = class
                    .with_context(|| format!("the move of {name} was interrupted: repeat it with --storage-class"))?;
                Box::pin(self.change_class(lock, (&old, Claim::Deleted), class, to, &journal.successor)).await?
            }
        };
        foundation::versioned::remove(&path)?;
        Ok(Some(moved))
    }

    /// Puts the copy in place, and leaves the rest of a move whose new objects exist to the leader.
    async fn hand_over(
        &self,
        old: &Binding,
        journal: &Journal,
        claim: &PersistentVolumeClaim,
        mut new: Box<PersistentVolume>,
    ) -> Result<Rebound> {
        if let Some(path) = directory_of(&new) {
            if !path.try_exists()? {
                let staged = staging(path.parent().unwrap_or(path), &journal.persistent_volume);
                foundation::file::rename(&staged.join(STAGED), path).context("failed to rename the new directory")?;
                let _ = std::fs::remove_dir(staged);
            }
            self.inventory.register(&new)?;
        }
        new.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(journal.policy.clone());
        let commit = SwitchCommit {
            new: SavedBinding::new(&new, Some(claim)),
            former: Some(SavedBinding::new(&journal.persistent_volume, None)),
        };
        let switch = Box::pin(self.begin_move(old, Claim::Deleted)).await?;
        let note = Box::pin(switch.commit(&commit)).await?;
        let notes = Vec::from_iter((!note.is_empty()).then_some(note));
        Ok(old.rebound(&journal.successor, true, notes))
    }

    /// Gives exactly this PersistentVolume its saved reclaim policy again, if it still exists.
    async fn restore_policy(&self, saved: &PersistentVolume) -> Result<()> {
        let name = saved.name_any();
        let live = self.get::<PersistentVolume>(&name).await?;
        if live.is_some_and(|live| live.uid() == saved.uid()) {
            let spec = json!({"persistentVolumeReclaimPolicy": reclaim_policy(saved).unwrap_or("Retain")});
            let patch = json!({"metadata": {"uid": saved.uid()}, "spec": spec});
            let volumes = self.client.all::<PersistentVolume>();
            api::call("set the reclaim policy", volumes.patch(&name, Patch::Merge(&patch))).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_of_version_1_is_read_in_full() {
        FORMAT.assert_fixture::<Journal>(include_str!("../../fixtures/move-1.json"));
    }
}

//! The cluster as the planner sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_mounts::local_path::{directory_of, is_on};
use engenho_volume_api::local_path::{Config, is_provisioner, shared_node};
use engenho_volume_api::{Volume, handle_of, is_ours};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde_json::Value;

use super::dispatch::InvalidSecret;
use super::ledger::Ledger;
use super::restoring::Restoring;
use super::rounds;
use super::summary::Summary;
use crate::ClaimName;
use crate::service::duty::Peer;
use crate::service::volumes::{IMPORT_PENDING, holders, opts_out};
use crate::task::Incarnation;

/// The annotation of a local-path volume whose value is `pending` until a pod has used it.
const DIRECTORY: &str = "engenho.io/local-path-directory";

/// Everything that the planner reads and does not change.
#[derive(Default)]
pub(super) struct View {
    pub now_ms: u64,
    /// True if an object could not be read, so that its absence means nothing.
    pub is_partial: bool,
    pub nodes: BTreeMap<String, Arc<Node>>,
    pub peers: Vec<Peer>,
    /// Names of the members of the class control.
    pub control: Vec<String>,
    /// The namespaces that are not being deleted.
    pub namespaces: BTreeMap<String, Tenant>,
    pub claims: BTreeMap<ClaimName, Arc<PersistentVolumeClaim>>,
    pub persistent_volumes: BTreeMap<String, Arc<PersistentVolume>>,
    pub volumes: BTreeMap<String, Volume>,
    pub classes: BTreeMap<String, Arc<StorageClass>>,
    pub local_path_config: Option<Config>,
    /// By the name of each repository, the revision of its Secret, or what that lacks.
    pub secrets: BTreeMap<String, Result<u64, InvalidSecret>>,
    pub restoring: Restoring,
    /// The stored summary.
    pub summary: Option<Summary>,
    /// The state of the rounds, once one has started for the present destination.
    pub rounds: Option<rounds::Status>,
}

/// A namespace.
#[derive(Default)]
pub(super) struct Tenant {
    pub labels: Value,
    pub incarnation: Incarnation,
}

/// A claim that has data.
pub(super) struct Bound<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub volume: &'a PersistentVolume,
    /// The nodes with a current copy, best first; `None` if the volume is of another provisioner.
    pub holders: Option<Vec<&'a str>>,
}

impl Bound<'_> {
    pub(crate) fn opts_out(&self) -> bool {
        opts_out(self.claim) || opts_out(self.volume)
    }

    /// Returns the reason why no schedule backs the volume up yet, if it is being imported.
    pub(crate) fn pending_import(&self) -> Option<&'static str> {
        let is_pending = self.volume.annotations().contains_key(IMPORT_PENDING);
        is_pending.then_some("the import of its volume has not finished: run `engenho import finish`")
    }
}

impl View {
    /// Returns the round whose claims are being backed up.
    pub(crate) fn open_round(&self) -> Option<rounds::Round> {
        let running = self.rounds.as_ref()?.running.as_ref()?;
        running.is_open.then_some(running.round)
    }

    pub(crate) fn is_ready(&self, node: &str) -> bool {
        self.peers.iter().any(|peer| peer.name == node && peer.is_ready)
    }

    /// Returns the PersistentVolume that is bound to a claim.
    pub(crate) fn volume_of(&self, claim: &PersistentVolumeClaim) -> Option<&PersistentVolume> {
        let name = claim.spec.as_ref()?.volume_name.as_ref()?;
        let volume: &PersistentVolume = self.persistent_volumes.get(name)?;
        (volume.spec.as_ref()?.claim_ref.as_ref()?.uid == claim.metadata.uid).then_some(volume)
    }

    /// Returns whether a claim was bound, and its PersistentVolume is now gone or is that of another claim.
    pub(crate) fn is_lost(&self, claim: &PersistentVolumeClaim) -> bool {
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        matches!(phase, Some("Bound" | "Lost")) && self.volume_of(claim).is_none()
    }

    /// Returns whether a claim's StorageClass has a built-in provisioner, or has been deleted.
    pub(crate) fn may_be_built_in(&self, claim: &PersistentVolumeClaim) -> bool {
        let name = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        name.filter(|name| !name.is_empty()).is_some_and(|name| {
            let provisioner = self.classes.get(name).map(|class| class.provisioner.as_str());
            provisioner.is_none_or(|provisioner| is_provisioner(provisioner) || is_ours(provisioner))
        })
    }

    /// Returns a claim with its volume, unless it is missing, is not bound or has never been used.
    pub(crate) fn bound(&self, name: &ClaimName) -> Option<Bound<'_>> {
        let claim = self.claims.get(name)?;
        let volume = self.volume_of(claim)?;
        // A volume that has had backups to make was used, even if it is marked as new again.
        let is_new = || Ledger::of(volume).is_none();
        let holders = if directory_of(volume).is_some() {
            let state = volume.annotations().get(DIRECTORY);
            if state.is_some_and(|state| state == "pending") && is_new() {
                return None;
            }
            let nodes = self
                .nodes
                .iter()
                .filter(|(name, node)| is_on(volume, node) || shared_node(volume) == Some(name.as_str()));
            Some(nodes.map(|(name, _)| name.as_str()).collect())
        } else if let Some(handle) = handle_of(volume) {
            let replicated = self.volumes.get(handle);
            if replicated.is_some_and(|volume| volume.spec.fs_type.is_some() && volume.may_format()) && is_new() {
                return None;
            }
            Some(replicated.map(holders).unwrap_or_default())
        } else {
            None
        };
        Some(Bound { claim, volume, holders })
    }
}

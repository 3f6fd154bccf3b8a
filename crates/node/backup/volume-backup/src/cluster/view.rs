//! The cluster as the planner sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_mounts::local_path::{directory_of, is_on};
use engenho_volume_api::{Volume, handle_of};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde_json::Value;

use crate::ClaimName;
use crate::service::duty::Peer;
use crate::service::volumes::{IMPORT_PENDING, holders, opts_out};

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
    /// The labels of each namespace that is not being deleted.
    pub namespaces: BTreeMap<String, Value>,
    pub claims: BTreeMap<ClaimName, Arc<PersistentVolumeClaim>>,
    pub persistent_volumes: BTreeMap<String, Arc<PersistentVolume>>,
    pub volumes: BTreeMap<String, Volume>,
    pub classes: BTreeMap<String, Arc<StorageClass>>,
    /// By the name of each repository, the revision of its Secret, or what that lacks.
    pub secrets: BTreeMap<String, Result<u64, String>>,
}

/// A claim that has data.
pub(super) struct Bound<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub volume: &'a PersistentVolume,
    /// The nodes with a current copy, best first; `None` if the volume is of another provisioner.
    pub holders: Option<Vec<&'a str>>,
}

impl Bound<'_> {
    pub fn opts_out(&self) -> bool {
        opts_out(self.claim) || opts_out(self.volume) || self.volume.annotations().contains_key(IMPORT_PENDING)
    }
}

impl View {
    pub fn is_ready(&self, node: &str) -> bool {
        self.peers.iter().any(|peer| peer.name == node && peer.is_ready)
    }

    /// Returns a claim with its volume, unless it is missing, is not bound or has never been used.
    pub fn bound(&self, name: &ClaimName) -> Option<Bound<'_>> {
        let claim = self.claims.get(name)?;
        let volume = self
            .persistent_volumes
            .get(claim.spec.as_ref()?.volume_name.as_ref()?)?;
        if volume.spec.as_ref()?.claim_ref.as_ref()?.uid != claim.metadata.uid {
            return None;
        }
        let holders = if directory_of(volume).is_some() {
            if volume
                .annotations()
                .get(DIRECTORY)
                .is_some_and(|state| state == "pending")
            {
                return None;
            }
            let nodes = self.nodes.iter().filter(|(_, node)| is_on(volume, node));
            Some(nodes.map(|(name, _)| name.as_str()).collect())
        } else if let Some(handle) = handle_of(volume) {
            let replicated = self.volumes.get(handle);
            if replicated.is_some_and(|volume| volume.spec.fs_type.is_some() && volume.may_format()) {
                return None;
            }
            Some(replicated.map(holders).unwrap_or_default())
        } else {
            None
        };
        Some(Bound { claim, volume, holders })
    }
}

//! The part of the leader's view that only Restores need, and the finding about pods that a Restore keeps stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Cache, ControllerContext};
use engenho_volume_api::DeletedClaim;
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::kept::STAGED;
use super::objects::{Phase, Restore};
use crate::api;
use crate::restore::request::TEMPORARY;

/// The finalizer of a claim whose data a Restore replaces.
pub(super) const HOLD: &str = "backup.engenho.io/restore";

#[derive(Default)]
pub(super) struct Restoring {
    /// True below format level 7, at which a member may not know the newer fields of a Restore.
    pub is_limited: bool,
    pub deleted: BTreeMap<String, DeletedClaim>,
    /// The pods of the namespaces in which a Restore stops pods.
    pub pods: BTreeMap<String, Vec<Arc<Pod>>>,
}

impl Restoring {
    pub(crate) fn read(context: &ControllerContext, restores: &[Restore], deleted: Vec<DeletedClaim>) -> Self {
        let stopping = restores.iter().filter(|restore| restore.status.own.phase.stops_pods());
        let mut pods = BTreeMap::from_iter(stopping.map(|restore| (restore.namespace().to_owned(), Vec::new())));
        if !pods.is_empty() {
            for pod in context.cache.all::<Pod>() {
                if let Some(own) = pod.metadata.namespace.as_ref().and_then(|name| pods.get_mut(name)) {
                    own.push(pod);
                }
            }
        }
        Self {
            is_limited: !revoada_core::format::has_custody(context.deps.members.format_level()),
            deleted: deleted.into_iter().map(|one| (one.name().to_owned(), one)).collect(),
            pods,
        }
    }

    pub(crate) fn pods_in(&self, namespace: &str) -> &[Arc<Pod>] {
        self.pods.get(namespace).map_or(&[], Vec::as_slice)
    }
}

/// Returns whether a Restore has left a volume or a finalizer.
pub(super) fn has_leftovers(cache: &Cache) -> bool {
    let is_held = |claim: &Arc<PersistentVolumeClaim>| claim.finalizers().iter().any(|name| name == HOLD);
    let is_staged = |volume: &Arc<PersistentVolume>| volume.annotations().contains_key(STAGED);
    cache.all::<PersistentVolumeClaim>().iter().any(is_held) || cache.all::<PersistentVolume>().iter().any(is_staged)
}

/// Returns a finding if the pods of a claim wait for a Restore that may not end by itself.
pub(super) fn finding(restore: &Restore) -> Option<Finding> {
    let phase = restore.status.own.phase;
    let is_temporary = restore
        .metadata
        .labels
        .iter()
        .any(|labels| labels.contains_key(TEMPORARY));
    let is_stuck = phase == Phase::Failed || restore.ready().is_some_and(|ready| ready.reason == "DataNotFound");
    if !(phase.stops_pods() || is_temporary && is_stuck && restore.spec.replaces.is_none()) {
        return None;
    }
    let claim = restore.claim(&restore.spec.claim_name).to_string();
    let message = format!(
        "the pods of claim {claim} are stopped for a restore: {}",
        api::shorten(restore.message())
    );
    let remedy = format!(
        "if its `engenho restore` has ended, repeat it; see `kubectl -n {} describe restore.backup.engenho.io {}`",
        restore.namespace(),
        restore.name()
    );
    Some(Finding::warning("RestoreUnfinished", message, remedy).about("claim", &claim))
}

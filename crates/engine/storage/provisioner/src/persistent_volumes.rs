//! Controller of the driver's PersistentVolumes: reclaim policy, expansion, and labels for the scheduler.
//!
//! A PersistentVolume with the policy Delete has a finalizer, so that the policy also applies if it is deleted before
//! its claim. A PersistentVolume that is merely missing never causes a deletion.
//!
//! It also marks the local-path volumes whose data is to be kept, and keeps the data that a restore has replaced.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{Cache, ControlError, Key, Reconciler, Requeue, Watches, times};
use engenho_scheduler::REPLICA_LABEL_PREFIX;
use engenho_volume_api::local_path::{is_shared, shared_node};
use engenho_volume_api::{FINALIZER, Parameters, REPLACED_DATA, Volume, handle_of, quantity};
use engenho_volumes::storage::{
    STORAGE, amount, annotate, annotation, capacity, claim_phase, claim_ref, is_terminating, referred, requested,
    volume_name, volume_phase,
};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, claim_of_volume, named, persistent_volumes_of, requested_bytes, set_finalizer};
use crate::deleted::keep;
use crate::install::NAMESPACE;

/// Interval between attempts at an expansion that lacks space.
const EXPANSION_RETRY: Duration = Duration::from_secs(60);
/// Interval between checks whether the format level has risen.
const LEVEL_RETRY: Duration = Duration::from_secs(10);

pub(crate) struct PersistentVolumes(pub Arc<Cluster>);

/// A step of an expansion: the claim's `allocatedResourceStatuses` and its condition.
type Step = (&'static str, &'static str);
const GROWING: Step = ("ControllerResizeInProgress", "Resizing");
const INFEASIBLE: Step = ("ControllerResizeInfeasible", "ControllerResizeError");
const NODE_PENDING: Step = ("NodeResizePending", "FileSystemResizePending");

impl PersistentVolumes {
    /// Keeps or deletes the Volume of a released and terminating PersistentVolume, unless another one refers to it.
    async fn reclaim(&self, released: &PersistentVolume, volume: &CachedVolume) -> Result<(), ControlError> {
        if is_terminating(&volume.metadata) || persistent_volumes_of(&self.0.cache, volume.name()).len() > 1 {
            return Ok(());
        }
        match keep::period_ms(&self.0, released) {
            0 => self.0.delete(volume).await,
            period_ms => keep::keep(&self.0, released, period_ms).await,
        }
    }

    /// Tells the node of a local-path volume that its data is to outlive its claim.
    async fn mark_directory(&self, stored: &PersistentVolume) -> Result<Requeue, ControlError> {
        if !lacks_mark(stored) || keep::configured_period_ms(&self.0, stored) == 0 {
            return Ok(Requeue::OnChange);
        }
        if !self.0.keeps_claims() {
            return Ok(Requeue::After(LEVEL_RETRY));
        }
        let mut next = stored.clone();
        annotate(&mut next.metadata, keep::MARK, "true");
        self.0.objects.replace(&next).await.map(|_| Requeue::OnChange)
    }

    /// Returns the size that satisfies a claim, if every replica has room for it.
    fn grown_size(&self, claim: &PersistentVolumeClaim, volume: &Volume) -> Result<u64, String> {
        let size = Parameters::size_for(requested_bytes(claim), None).map_err(|error| error.to_string())?;
        let growth = size.saturating_sub(volume.spec.size_bytes);
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        let nodes = self.0.storage_nodes_for_claim(namespace);
        let is_short = |node: &&str| nodes.get(*node).is_some_and(|node| node.available_bytes < growth);
        match volume.replica_nodes().into_iter().find(is_short) {
            Some(node) => Err(format!(
                "node {node} does not have another {} available; {}, or request less",
                quantity(growth).0,
                self.remedy(node)
            )),
            None => Ok(size),
        }
    }

    /// Returns the way to make room on a node. The space of its snapshots is not offered to claims.
    fn remedy(&self, node: &str) -> &'static str {
        let volumes = self.0.cache.all::<CachedVolume>();
        let records = volumes.iter().filter_map(|volume| volume.spec.record.as_ref());
        let mut snapshots = records.flat_map(|record| record.snapshots.values());
        if snapshots.any(|snapshot| snapshot.holders.contains(node)) {
            "it holds snapshots, whose space `engenho volume usage` shows there: delete some, free other space"
        } else {
            "free space there"
        }
    }

    /// Takes the next step of an expansion. The kubelet takes the last one.
    async fn expand(
        &self,
        claim: &PersistentVolumeClaim,
        bound: &PersistentVolume,
        volume: &CachedVolume,
    ) -> Result<Requeue, ControlError> {
        let held = amount(claim.status.as_ref().and_then(|status| status.capacity.as_ref()));
        if claim_phase(claim) != "Bound" || requested(claim) <= held {
            return Ok(Requeue::OnChange);
        }
        if capacity(bound) >= requested(claim) {
            let message = "Waiting for user to (re-)start a pod to finish file system resize of volume on node.";
            if self.report(claim, NODE_PENDING, message).await? {
                self.0.event(
                    claim,
                    Normal,
                    "FileSystemResizeRequired",
                    "Require file system resize of volume on node",
                );
            }
            return Ok(Requeue::OnChange);
        }
        let size = match self.grown_size(claim, volume) {
            Ok(size) => size,
            Err(reason) => {
                if self.report(claim, INFEASIBLE, &reason).await? {
                    self.0.event(claim, Warning, "VolumeResizeFailed", reason);
                }
                return Ok(Requeue::After(EXPANSION_RETRY));
            }
        };
        self.report(claim, GROWING, "").await?;
        if size > volume.spec.size_bytes {
            let mut grown = volume.clone();
            grown.spec.size_bytes = size;
            self.0.objects.replace(&grown).await?;
        } else if volume.usable_bytes() >= volume.spec.size_bytes {
            let mut grown = bound.clone();
            grown.spec.get_or_insert_default().capacity =
                Some([(STORAGE.to_owned(), quantity(volume.spec.size_bytes))].into());
            self.0.objects.replace(&grown).await?;
        }
        Ok(Requeue::OnChange)
    }

    /// Writes a step into a claim's status. Returns whether that was needed.
    async fn report(&self, claim: &PersistentVolumeClaim, step: Step, message: &str) -> Result<bool, ControlError> {
        let status = claim.status.clone().unwrap_or_default();
        let current = status
            .allocated_resource_statuses
            .as_ref()
            .and_then(|all| all.get(STORAGE));
        let current = current.map_or("", String::as_str);
        let allocated = amount(status.allocated_resources.as_ref());
        let is_reached = current == step.0 || step == NODE_PENDING && current.starts_with("NodeResize");
        let is_current = if step == INFEASIBLE {
            status
                .conditions
                .iter()
                .flatten()
                .any(|condition| condition.message.as_deref() == Some(message))
        } else {
            allocated >= requested(claim)
        };
        if is_reached && is_current {
            return Ok(false);
        }
        let others = status
            .conditions
            .iter()
            .flatten()
            .filter(|condition| !condition.type_.contains("Resiz"));
        let now = times::text(self.0.context.now_unix_ms());
        let own = json!({"type": step.1, "status": "True", "message": message, "lastTransitionTime": now});
        let conditions: Vec<_> = others.map(|condition| json!(condition)).chain([own]).collect();
        let mut patch = json!({
            "metadata": {"resourceVersion": claim.metadata.resource_version},
            "status": {"conditions": conditions, "allocatedResourceStatuses": {STORAGE: step.0}},
        });
        if step != INFEASIBLE {
            // Quotas count this, so that lowering the request does not hide the growth.
            patch["status"]["allocatedResources"] = json!({STORAGE: allocated.max(requested(claim)).to_string()});
        }
        self.0
            .objects
            .merge::<PersistentVolumeClaim>(&Key::of(claim), "status", &patch)
            .await?;
        Ok(true)
    }
}

fn lacks_mark(volume: &PersistentVolume) -> bool {
    // A shared volume has neither data nor a node to keep it until a pod has used it.
    let has_node = !is_shared(volume) || shared_node(volume).is_some();
    keep::directory_of(volume).is_some() && annotation(&volume.metadata, keep::MARK).is_none() && has_node
}

fn unmarked(cache: &Cache) -> Vec<Key> {
    let all = cache.all::<PersistentVolume>();
    Vec::from_iter(
        all.iter()
            .filter(|found| lacks_mark(found))
            .map(|found| Key::of(&**found)),
    )
}

fn label_replicas(bound: &mut PersistentVolume, volume: &Volume) {
    let mut labels = bound.metadata.labels.take().unwrap_or_default();
    labels.retain(|key, _| !key.starts_with(REPLICA_LABEL_PREFIX));
    let nodes = volume.in_sync_nodes().into_iter();
    labels.extend(nodes.map(|node| (format!("{REPLICA_LABEL_PREFIX}{node}"), String::new())));
    bound.metadata.labels = (!labels.is_empty()).then_some(labels);
}

impl Reconciler for PersistentVolumes {
    const NAME: &'static str = "volume-reclaim-resize";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<PersistentVolume>();
        on.watches::<StorageClass>(|_, cache| unmarked(cache));
        on.watches::<Namespace>(|change, cache| match &*change.key.name {
            NAMESPACE => unmarked(cache),
            _ => Vec::new(),
        });
        on.watches::<PersistentVolumeClaim>(|change, _| {
            Vec::from_iter(change.latest().map(|claim| named(volume_name(claim))))
        });
        on.watches::<CachedVolume>(|change, cache| {
            persistent_volumes_of(cache, &change.key.name)
                .iter()
                .map(|bound| Key::of(&**bound))
                .collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cluster = &*self.0;
        let Some(stored) = cluster.cache.get::<PersistentVolume>(key) else {
            return Ok(Requeue::OnChange);
        };
        if annotation(&stored.metadata, REPLACED_DATA).is_some() && cluster.keeps_claims() {
            Box::pin(keep::keep_replaced(cluster, &stored)).await?;
            return Ok(Requeue::OnChange);
        }
        let Some(handle) = handle_of(&stored) else {
            return Box::pin(self.mark_directory(&stored)).await;
        };
        cluster.cache.check_readable::<CachedVolume>(&named(handle))?;
        if let Some(claim) = claim_ref(&stored) {
            cluster
                .cache
                .check_readable::<PersistentVolumeClaim>(&referred(claim))?;
        }
        let (volume, claim) = (cluster.volume(handle), claim_of_volume(&cluster.cache, &stored));
        let policy = stored
            .spec
            .as_ref()
            .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        let deletes = policy == Some("Delete");
        let was_bound = claim_ref(&stored).is_some_and(|claim| claim.uid.as_ref().is_some_and(|uid| !uid.is_empty()));
        let is_due = deletes && was_bound && claim.is_none() && volume_phase(&stored) == "Released";
        let mut next = (*stored).clone();
        if !is_terminating(&stored.metadata) {
            set_finalizer(&mut next.metadata, deletes);
            volume.iter().for_each(|volume| label_replicas(&mut next, volume));
        } else if is_due || !deletes || !was_bound {
            let is_held = stored
                .metadata
                .finalizers
                .iter()
                .flatten()
                .any(|name| name == FINALIZER);
            if let Some(volume) = volume.as_ref().filter(|_| is_due && is_held) {
                Box::pin(self.reclaim(&stored, volume)).await?;
            }
            set_finalizer(&mut next.metadata, false);
        }
        if next.metadata != stored.metadata {
            cluster.objects.replace(&next).await?;
        } else if is_due && !is_terminating(&stored.metadata) {
            cluster.delete(&*stored).await?;
        } else if let (Some(claim), Some(volume)) = (claim, volume) {
            return Box::pin(self.expand(&claim, &stored, &volume)).await;
        }
        Ok(Requeue::OnChange)
    }
}

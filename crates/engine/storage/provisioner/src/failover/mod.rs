//! Failover: force-deletes the pods of a machine that is dead or has a faulty disk, so that their controllers replace
//! them. Keys are nodes.
//!
//! A wrong verdict costs a restart, but no flushed data: the replicas fence the old node before the new one writes.
//! Nor do two pods run: a replacement gets the volume only once the old node's lease has ended.

pub(crate) mod plan;
pub(crate) mod renewals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::SHUT_DOWN;
use engenho_controller_runtime::EventKind::Warning;
use engenho_controller_runtime::{ControlError, Delete, Key, Kind, Reconciler, Requeue, Watches, times};
use engenho_scheduler::{Decision, Nominated, Profile, schedule};
use engenho_volumes::storage::{claim_access_modes, is_terminating, uid};
use engenho_volumes::users::{claims, volumes};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod};
use parking_lot::Mutex;
use serde_json::json;

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, is_force_deleted, named, volume_of_claim};
use crate::liveness::Presence;

/// Interval between checks of a pod that has to stay.
const RECHECK: Duration = Duration::from_secs(15);

pub(crate) struct Failover {
    cluster: Arc<Cluster>,
    /// By node, the UIDs of the pods that stay, with the reason in their last Event.
    reported: Mutex<BTreeMap<Key, BTreeSet<(String, String)>>>,
}

/// Reason that a pod is not deleted now.
enum Stay {
    For(Duration),
    Because(String),
}

/// Returns the claims that would pass to a pod's replacement. Those of ephemeral volumes do not.
fn lasting_claims(pod: &Pod) -> impl Iterator<Item = (Key, &PersistentVolumeClaimVolumeSource)> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let sources = volumes(pod)
        .iter()
        .filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.map(|source| (Key::new(namespace, &source.claim_name), source))
}

impl Failover {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            reported: Mutex::default(),
        }
    }

    fn replicated_volumes(&self, pod: &Pod) -> Vec<Arc<CachedVolume>> {
        let found = lasting_claims(pod).filter_map(|(claim, _)| volume_of_claim(&self.cluster.cache, &claim));
        found.filter(|volume| volume.spec.replicas > 1).collect()
    }

    fn check(&self, pod: &Pod, node: &str) -> Result<(), Stay> {
        let Cluster { cache, liveness, .. } = &*self.cluster;
        for (key, source) in lasting_claims(pod) {
            let Some(volume) = volume_of_claim(cache, &key) else {
                let claim = cache.get::<PersistentVolumeClaim>(&key);
                let is_shared =
                    claim.is_some_and(|claim| claim_access_modes(&claim).iter().any(|mode| mode.ends_with("Many")));
                if is_shared && source.read_only == Some(true) {
                    continue;
                }
                return Err(Stay::Because(format!("its claim {} is not replicated", key.name)));
            };
            match plan::time_to_fence(&volume, node, |node| liveness.of(node)) {
                Some(Duration::ZERO) => {}
                Some(wait) => return Err(Stay::For(wait)),
                None => {
                    return Err(Stay::Because(format!(
                        "its claim {} has no in-sync replica on a live node",
                        key.name
                    )));
                }
            }
        }
        plan::check_pod(pod).map_err(Stay::Because)?;
        if is_terminating(&pod.metadata) {
            Ok(())
        } else {
            self.fits_elsewhere(pod).map_err(Stay::Because)
        }
    }

    /// Runs the scheduler for a copy of the pod, on the nodes that could attach its volumes.
    fn fits_elsewhere(&self, pod: &Pod) -> Result<(), String> {
        let (cluster, needed) = (&*self.cluster, self.replicated_volumes(pod));
        let mut snapshot = engenho_scheduler::Cluster::new(cluster.objects.features());
        for (name, offer) in cluster.storage_nodes("") {
            if offer.is_usable()
                && needed
                    .iter()
                    .all(|volume| offer.is_within(&volume.spec.allowed_topologies))
            {
                snapshot.upsert_node(&offer.node);
                cluster
                    .cache
                    .by_index::<Pod>(&name)
                    .iter()
                    .for_each(|other| snapshot.upsert_pod(other));
            }
        }
        let mut copy = pod.clone();
        let spec = copy.spec.get_or_insert_default();
        (spec.node_name, spec.volumes, spec.resource_claims, copy.status) = (None, None, None, None);
        match schedule(&mut snapshot, &Profile::default(), &copy, 0) {
            Decision::Unschedulable(error) if !matches!(error.nominated, Nominated::On(_)) => {
                Err(format!("it fits on no other node: {}", error.message))
            }
            _ => Ok(()),
        }
    }

    async fn force_delete(&self, pod: &Pod, node: &str, fault: &str) -> Result<(), ControlError> {
        let (cluster, key) = (&*self.cluster, Key::of(pod));
        let message = format!("Node {node} {fault}; deleting the pod so that its volumes can be used on another node");
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "VolumeFailover", "message": message,
            "lastTransitionTime": times::text(cluster.context.now_unix_ms()),
        });
        // As the pod garbage collector does. A Job may wait for the phase before it replaces the pod.
        let failed = json!({
            "metadata": {"resourceVersion": pod.metadata.resource_version},
            "status": {"phase": "Failed", "conditions": [condition]},
        });
        cluster.objects.strategic::<Pod>(&key, "status", &failed).await?;
        tracing::warn!(pod = %key, node, "force-deleting a pod to fail over its volumes: its node {fault}");
        cluster.event(pod, Warning, "VolumeFailover", message);
        let at_once = Delete {
            uid: pod.metadata.uid.as_deref(),
            grace_s: Some(0),
            ..Delete::default()
        };
        cluster.objects.delete::<Pod>(&key, &at_once).await
    }

    /// Returns the verdict on each pod of a node that has a replicated volume.
    fn verdicts(&self, node: &str) -> Vec<(Arc<Pod>, Result<(), Stay>)> {
        let mut pods = self.cluster.cache.by_index::<Pod>(node);
        pods.retain(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            let is_over = matches!(phase, Some("Succeeded" | "Failed")) && !is_terminating(&pod.metadata);
            !is_over && !is_force_deleted(pod) && !self.replicated_volumes(pod).is_empty()
        });
        let mut verdicts: Vec<_> = pods.iter().map(|pod| (pod.clone(), self.check(pod, node))).collect();
        // A pod that stays keeps its volumes attached, and so holds back the pods that share them.
        let mut staying: Vec<_> = verdicts
            .iter()
            .filter(|(_, verdict)| verdict.is_err())
            .map(|(pod, _)| pod.clone())
            .collect();
        while let Some(holder) = staying.pop() {
            let held = self.replicated_volumes(&holder);
            for (pod, verdict) in &mut verdicts {
                if verdict.is_ok()
                    && self
                        .replicated_volumes(pod)
                        .iter()
                        .any(|volume| held.iter().any(|other| other.name() == volume.name()))
                {
                    *verdict = Err(Stay::Because(format!(
                        "it shares a volume with pod {}, which stays",
                        Key::of(&*holder).name
                    )));
                    staying.push(pod.clone());
                }
            }
        }
        verdicts
    }
}

impl Reconciler for Failover {
    const NAME: &'static str = "volume-failover";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        self.cluster.watch_nodes(on, |cache| {
            if cache.informer::<CachedVolume>().is_empty() {
                return Vec::new();
            }
            cache.all::<Node>().iter().map(|node| Key::of(&**node)).collect()
        });
        on.watches::<CachedVolume>(|change, _| {
            change
                .states()
                .filter_map(|volume| volume.spec.attached_node.as_deref())
                .map(named)
                .collect()
        });
        on.watches::<Pod>(|change, _| {
            let pod = change.latest().filter(|pod| claims(pod).next().is_some());
            Vec::from_iter(pod.and_then(|pod| pod.index_value()).map(named))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let (node, before) = (&*key.name, self.reported.lock().remove(key).unwrap_or_default());
        let fault = match self.cluster.liveness.of(node) {
            _ if self.cluster.is_labelled(node, SHUT_DOWN) => return Ok(Requeue::OnChange),
            Presence::Down(_) => "is down",
            Presence::DiskFaulty(_) => "has a faulty disk",
            // The pod garbage collector deletes the pods of a node that is gone.
            Presence::Up | Presence::Gone => return Ok(Requeue::OnChange),
        };
        let (verdicts, mut reported, mut wait, mut errors) =
            (self.verdicts(node), BTreeSet::new(), RECHECK, Vec::new());
        let count = verdicts.len();
        for (pod, verdict) in verdicts {
            match verdict {
                Ok(()) => errors.extend(self.force_delete(&pod, node, fault).await.err()),
                Err(Stay::For(time)) => wait = wait.min(time),
                Err(Stay::Because(reason)) => {
                    let entry = (
                        uid(&pod.metadata).to_owned(),
                        format!("Node {node} {fault}, but the pod is not moved, because {reason}"),
                    );
                    if !before.contains(&entry) {
                        self.cluster.event(&*pod, Warning, "VolumeFailoverBlocked", &entry.1);
                    }
                    reported.insert(entry);
                }
            }
        }
        if count == 0 {
            return Ok(Requeue::OnChange);
        }
        self.reported.lock().insert(key.clone(), reported);
        ControlError::partial("Pods", count, errors).map_or(Ok(Requeue::After(wait)), Err)
    }
}

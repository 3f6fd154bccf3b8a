//! Moves a Deployment with its replicated volumes when the node of the volumes cannot take the next pod of a rollout.
//!
//! The old pods wait for the new one, which must run beside them. If that node is cordoned, tainted or full, nothing
//! would ever change. The old pods are evicted only if their replacements fit beside the new pod on another node, so
//! that a broken new version causes no lasting outage. Keys are pending pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::label_selector;
use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{Cache, ControlError, Key, Kind, Reconciler, Requeue, Watches, controller_of};
use engenho_scheduler::{DEFAULT_SCHEDULER, Decision, Nominated, Profile, PvInfo, PvcInfo, Volumes, schedule};
use engenho_volumes::storage::{annotation, is_terminating, name, uid, volume_name};
use engenho_volumes::users::claims;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::cached::CachedVolume;
use crate::cluster::{Cluster, named, volume_of_claim};
use crate::liveness::Presence;

/// Time for which a rollout must stand still, beyond `minReadySeconds`, and the interval between checks.
const PATIENCE: Duration = Duration::from_secs(10);
const REVISION: &str = "deployment.kubernetes.io/revision";

pub(crate) struct Rollouts {
    cluster: Arc<Cluster>,
    /// By pending pod, the UIDs of the pods that it waits for, and since when.
    waits: Mutex<BTreeMap<Key, (Vec<String>, Instant)>>,
    /// UIDs of the ReplicaSets whose rollout has been moved. Once is enough, and rules out a loop of evictions.
    moved: Mutex<BTreeSet<String>>,
}

/// A rollout that cannot continue by itself.
struct Stall {
    /// UID of the new ReplicaSet.
    replica_set: String,
    patience: Duration,
    volumes: Vec<Arc<CachedVolume>>,
    /// The node of the volumes, and their pods there.
    node: String,
    holders: Vec<Arc<Pod>>,
}

fn has_condition(pod: &Pod, kind: &str, status: &str) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions).flatten();
    conditions.any(|condition| condition.type_ == kind && condition.status == status)
}

fn is_unschedulable(pod: &Pod) -> bool {
    let is_ours = pod.spec.as_ref().is_some_and(|spec| {
        spec.scheduler_name
            .as_deref()
            .is_none_or(|name| name == DEFAULT_SCHEDULER)
            && spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty)
    });
    is_ours
        && pod.index_value().is_none()
        && !is_terminating(&pod.metadata)
        && has_condition(pod, "PodScheduled", "False")
}

/// Returns an object's controller, if it has this kind.
fn owner_of<T: Kind, O: Kind>(cache: &Cache, object: &T) -> Option<Arc<O>> {
    let wanted = controller_of(object.metadata())?;
    let found = cache.get::<O>(&Key::new(&Key::of(object).namespace, &wanted.name))?;
    (uid(found.metadata()) == wanted.uid).then_some(found)
}

fn revision(set: &ReplicaSet) -> Option<u64> {
    annotation(&set.metadata, REVISION)?.parse().ok()
}

/// Returns a pod as its ReplicaSet would create it, without the volumes that are created with it.
fn unbound_copy(pod: &Pod) -> Pod {
    let mut copy = pod.clone();
    let spec = copy.spec.get_or_insert_default();
    spec.node_name = None;
    spec.volumes
        .get_or_insert_default()
        .retain(|volume| volume.ephemeral.is_none());
    copy.status = None;
    copy
}

impl Rollouts {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            waits: Mutex::default(),
            moved: Mutex::default(),
        }
    }

    fn replicated_volumes(&self, pod: &Pod) -> Vec<Arc<CachedVolume>> {
        let found = claims(pod).filter_map(|claim| volume_of_claim(&self.cluster.cache, &claim));
        found.filter(|volume| volume.spec.replicas > 1).collect()
    }

    /// Returns the stall, if older pods of the pod's own Deployment hold its volumes and nothing is under way.
    fn stall(&self, pod: &Pod, volumes: Vec<Arc<CachedVolume>>) -> Option<Stall> {
        let cluster = &*self.cluster;
        let new: Arc<ReplicaSet> = owner_of(&cluster.cache, pod)?;
        let deployment: Arc<Deployment> = owner_of(&cluster.cache, &*new)?;
        let spec = &deployment.spec;
        if spec.paused == Some(true) {
            return None;
        }
        let mut holders = Vec::from_iter(volumes.iter().flat_map(|volume| cluster.pods_of(volume)));
        holders.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        holders.dedup_by(|a, b| a.metadata.name == b.metadata.name);
        let node = holders.first()?.index_value()?.to_owned();
        let mut has_older = false;
        for holder in &holders {
            let set: Arc<ReplicaSet> = owner_of(&cluster.cache, &**holder)?;
            let is_older = revision(&set)? < revision(&new)?;
            let is_settled_peer = set.metadata.uid == new.metadata.uid && has_condition(holder, "Ready", "True");
            if controller_of(&set.metadata)?.uid != uid(&deployment.metadata)
                || holder.index_value() != Some(node.as_str())
                || is_terminating(&holder.metadata)
                || !(is_older || is_settled_peer)
            {
                return None;
            }
            has_older |= is_older;
        }
        // Failover decides about the pods of any other node.
        (has_older && cluster.liveness.of(&node) == Presence::Up).then(|| Stall {
            replica_set: uid(&new.metadata).to_owned(),
            patience: PATIENCE + Duration::from_secs(spec.min_ready_seconds.unwrap_or(0).unsigned_abs().into()),
            volumes,
            node,
            holders,
        })
    }

    /// Builds the scheduler's view of all nodes and pods, and of the claims of `pods`.
    fn snapshot<'a>(&self, pods: impl Iterator<Item = &'a Pod>) -> engenho_scheduler::Cluster {
        let Cluster { cache, objects, .. } = &*self.cluster;
        let mut snapshot = engenho_scheduler::Cluster::new(objects.features());
        cache.all::<Node>().iter().for_each(|node| snapshot.upsert_node(node));
        cache.all::<Pod>().iter().for_each(|pod| snapshot.upsert_pod(pod));
        for key in pods.flat_map(claims) {
            let Some(claim) = cache.get::<PersistentVolumeClaim>(&key) else {
                continue;
            };
            snapshot.storage.claims.insert(key.to_string(), PvcInfo::new(&claim));
            if let Some(bound) = cache.get::<PersistentVolume>(&named(volume_name(&claim))) {
                snapshot
                    .storage
                    .volumes
                    .insert(volume_name(&claim).to_owned(), PvInfo::new(&bound));
            }
        }
        snapshot
    }

    /// Returns whether evicting the holders is what the rollout needs, or the reason that they must stay.
    fn needs_move(&self, pod: &Pod, stall: &Stall) -> Result<bool, String> {
        let cluster = &*self.cluster;
        let group = || std::iter::once(pod).chain(stall.holders.iter().map(|holder| &**holder));
        let (mut snapshot, profile) = (self.snapshot(group()), Profile::default());
        match schedule(&mut snapshot, &profile, &unbound_copy(pod), 0) {
            Decision::Unschedulable(error) if !matches!(error.nominated, Nominated::On(_)) => {}
            _ => return Ok(false),
        }
        if self.moved.lock().contains(&stall.replica_set) {
            return Err("they have been moved once already".to_owned());
        }
        let is_elsewhere = |node: &&str| *node != stall.node && cluster.liveness.of(node) == Presence::Up;
        if !stall
            .volumes
            .iter()
            .all(|volume| volume.in_sync_nodes().iter().any(is_elsewhere))
        {
            return Err("no other node has a copy in sync".to_owned());
        }
        for budget in cluster
            .cache
            .in_namespace::<PodDisruptionBudget>(&Key::of(pod).namespace)
        {
            let selector = label_selector!(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
            let is_covered = |pod: &&Arc<Pod>| pod.metadata.labels.as_ref().is_some_and(|all| selector.matches(all));
            let allowed = budget.status.as_ref().and_then(|status| status.disruptions_allowed);
            if stall.holders.iter().filter(is_covered).count() as i64 > i64::from(allowed.unwrap_or(0)) {
                return Err(format!(
                    "the PodDisruptionBudget {} does not let all of them stop",
                    name(&budget.metadata)
                ));
            }
        }
        snapshot.remove_node(&stall.node);
        for holder in &stall.holders {
            snapshot.remove_pod(&Key::of(&**holder).to_string());
        }
        for copy in group().map(unbound_copy) {
            match schedule(&mut snapshot, &profile, &copy, 0) {
                Decision::Placed(placement) => snapshot.assume(&copy, &placement.node, &Volumes::default()),
                Decision::Unschedulable(_) => return Err("they and this pod fit on no other node together".to_owned()),
            }
        }
        Ok(true)
    }

    async fn evict(&self, pod: &Pod, stall: &Stall) -> Result<(), ControlError> {
        let cluster = &*self.cluster;
        let message = format!(
            "Node {} cannot take pod {}; evicting the Deployment's pods there, so that all move with their volumes",
            stall.node,
            name(&pod.metadata)
        );
        for holder in &stall.holders {
            let eviction = json!({
                "apiVersion": "policy/v1", "kind": "Eviction",
                "metadata": {"name": holder.metadata.name, "namespace": holder.metadata.namespace},
                "deleteOptions": {"preconditions": {"uid": holder.metadata.uid}},
            });
            cluster
                .objects
                .post_to::<Pod>(&Key::of(&**holder), "eviction", &eviction)
                .await?;
            cluster.event(&**holder, Normal, "VolumeMove", &message);
        }
        cluster.event(pod, Normal, "VolumeMove", message);
        let sets = cluster.cache.all::<ReplicaSet>();
        let mut moved = self.moved.lock();
        moved.retain(|known| sets.iter().any(|set| uid(&set.metadata) == known));
        moved.insert(stall.replica_set.clone());
        Ok(())
    }
}

impl Reconciler for Rollouts {
    const NAME: &'static str = "volume-rollout";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<ReplicaSet>()
            .reads::<Deployment>()
            .reads::<PodDisruptionBudget>();
        on.watches::<Pod>(|change, _| {
            let waits = change
                .states()
                .any(|pod| is_unschedulable(pod) && claims(pod).next().is_some());
            Vec::from_iter(waits.then(|| change.key.clone()))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let before = self.waits.lock().remove(key);
        let Some(pod) = self.cluster.cache.get::<Pod>(key).filter(|pod| is_unschedulable(pod)) else {
            return Ok(Requeue::OnChange);
        };
        let volumes = self.replicated_volumes(&pod);
        if volumes.is_empty() {
            return Ok(Requeue::OnChange);
        }
        let Some(stall) = self.stall(&pod, volumes) else {
            return Ok(Requeue::After(PATIENCE));
        };
        let awaited = Vec::from_iter(stall.holders.iter().map(|holder| uid(&holder.metadata).to_owned()));
        let since = before
            .filter(|(known, _)| *known == awaited)
            .map_or_else(Instant::now, |(_, since)| since);
        self.waits.lock().insert(key.clone(), (awaited, since));
        if since.elapsed() >= stall.patience {
            let obstacle = match self.needs_move(&pod, &stall) {
                Ok(true) => {
                    let refusal = self.evict(&pod, &stall).await.err();
                    refusal.map(|error| format!("an eviction failed ({error})"))
                }
                Ok(false) => None,
                Err(reason) => Some(reason),
            };
            if let Some(reason) = obstacle {
                let message = format!(
                    "This pod must run beside the Deployment's pods on node {}, which are not moved, because \
                     {reason}; make that node take it, or use the strategy Recreate",
                    stall.node
                );
                self.cluster.event(&*pod, Warning, "VolumeMoveBlocked", message);
            }
        }
        Ok(Requeue::After(PATIENCE))
    }
}

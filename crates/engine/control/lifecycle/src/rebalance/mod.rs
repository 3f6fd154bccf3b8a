//! Rebalancing: spreads the replicas of workloads again after a machine has returned or joined, one pod at a time.
//!
//! A pod moves only if a trial of the scheduler puts its replacement on a node with fewer replicas.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::has;
use engenho_controller_runtime::rebalancing::{Availability, Rounds, Turn};
use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches, controller_of,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodTemplateSpec, ReplicationController,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use self::plan::{Replicas, Storage};
use crate::Placer;
use crate::pod_failover::plan::{is_active, is_serving, switch};
use crate::pods::{self, node_of};
use crate::replacement::{EVICT, REPLACE, SURGE, can_surge};

/// Annotation of a pod whose replacement this controller asked for. A new leader takes such a move over.
const REBALANCING: &str = "engenho.io/rebalancing";
const ARCHITECTURE: &str = "kubernetes.io/arch";
/// Time after which a move is cancelled, because the replacement is not ready or the budget does not allow it.
const MOVE_MAX: Duration = Duration::from_secs(300);
/// Time between two moves, and between two looks at workloads that cannot move yet.
const PAUSE: Duration = Duration::from_secs(10);
/// Interval between checks of a move.
const MOVING: Duration = Duration::from_secs(2);
/// Maximum number of workloads in one trial of the scheduler.
const TRIALS_MAX: usize = 32;

pub(crate) struct Rebalancer {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    placer: Arc<dyn Placer>,
    rounds: Mutex<Rounds>,
    round: Mutex<Round>,
    /// The moves under way, each with its deadline. `None` until those of an earlier leader have been looked for.
    moves: Mutex<Option<Vec<(Key, Instant)>>>,
}

/// The progress of one round. Workloads are identified by their controllers' UIDs.
#[derive(Default)]
struct Round {
    number: u64,
    /// The [crowding](Replicas::crowding) that each workload must fall below before it is examined again.
    examined: BTreeMap<String, usize>,
    last_moved: Option<String>,
}

struct Workload {
    uid: String,
    namespace: String,
    /// The value for [`REPLACE`].
    mode: &'static str,
    /// False during a rollout.
    is_current: bool,
    replicas: Replicas,
}

fn only_key(is_due: bool) -> Vec<Key> {
    Vec::from_iter(is_due.then(|| Key::new("", Rebalancer::NAME)))
}

fn is_moving(pod: &Pod) -> bool {
    is_active(pod) && has(&pod.metadata.annotations, REBALANCING)
}

impl Rebalancer {
    pub(crate) fn new(context: &ControllerContext, placer: Arc<dyn Placer>) -> Self {
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            recorder: context.privileged_recorder(Self::NAME),
            placer,
            rounds: Mutex::default(),
            round: Mutex::default(),
            moves: Mutex::default(),
        }
    }

    fn is_exempt(&self, namespace: &str) -> bool {
        let namespace = self.context.cache.get::<Namespace>(&Key::new("", namespace));
        namespace.is_some_and(|namespace| switch(&namespace.metadata) == Some(false))
    }

    /// Returns a controller's workload, unless it has a lone pod, or its pods cannot move.
    fn workload(&self, owner: &ObjectMeta, replicas: Option<i32>, template: &PodTemplateSpec) -> Option<Workload> {
        let desired = usize::try_from(replicas?).ok().filter(|desired| *desired > 1)?;
        let namespace = owner.namespace.clone()?;
        let is_pinned = template
            .spec
            .as_ref()?
            .node_name
            .as_ref()
            .is_some_and(|name| !name.is_empty());
        if is_pinned || owner.deletion_timestamp.is_some() || self.is_exempt(&namespace) {
            return None;
        }
        let uid = owner.uid.clone()?;
        let mut pods = self.context.cache.owned::<Pod>(&uid);
        pods.retain(|pod| is_active(pod));
        Some(Workload {
            uid,
            namespace,
            mode: EVICT,
            is_current: true,
            replicas: Replicas {
                pods,
                desired,
                is_sequential: false,
            },
        })
    }

    fn of_replica_set(&self, set: &ReplicaSet) -> Option<Workload> {
        let spec = &set.spec;
        let mut workload = self.workload(&set.metadata, spec.replicas, spec.template.as_ref()?)?;
        let Some(owner) = controller_of(&set.metadata) else {
            return Some(workload);
        };
        // Another kind of controller, such as a Rollout of Argo, has plans of its own.
        let deployment = pods::resolve::<Deployment>(&self.context.cache, &workload.namespace, owner)?;
        let wanted = &deployment.spec;
        if wanted
            .strategy
            .as_ref()
            .is_some_and(|it| it.type_.as_deref() == Some("Recreate"))
        {
            return None;
        }
        let existing = deployment.status.as_ref().and_then(|status| status.replicas);
        workload.is_current = wanted.replicas == spec.replicas && existing <= spec.replicas;
        if can_surge(set, &deployment) {
            workload.mode = SURGE;
        }
        Some(workload)
    }

    fn of_stateful_set(&self, set: &StatefulSet) -> Option<Workload> {
        let spec = &set.spec;
        let mut workload = self.workload(&set.metadata, spec.replicas, &spec.template)?;
        // A pod of an older revision would be replaced by one of the newest.
        workload.is_current = set
            .status
            .as_ref()
            .is_none_or(|status| status.updated_replicas == spec.replicas);
        workload.replicas.is_sequential = true;
        Some(workload)
    }

    fn workloads(&self) -> Vec<Workload> {
        let cache = &self.context.cache;
        let mut all = Vec::from_iter(
            cache
                .all::<ReplicaSet>()
                .iter()
                .filter_map(|it| self.of_replica_set(it)),
        );
        all.extend(
            cache
                .all::<StatefulSet>()
                .iter()
                .filter_map(|it| self.of_stateful_set(it)),
        );
        all.extend(cache.all::<ReplicationController>().iter().filter_map(|controller| {
            let spec = controller.spec.as_ref()?;
            self.workload(&controller.metadata, spec.replicas, spec.template.as_ref()?)
        }));
        all
    }

    fn storage(&self, namespace: &str, claim: &str) -> Option<Storage> {
        let cache = &self.context.cache;
        let claim = cache.get::<PersistentVolumeClaim>(&Key::new(namespace, claim))?;
        let claim = claim.spec.as_ref()?;
        let volume = cache.get::<PersistentVolume>(&Key::new("", claim.volume_name.as_deref()?))?;
        let volume = volume.spec.as_ref()?;
        // The trial finds the other volumes that are tied to a node, by their node affinity.
        Some(if volume.host_path.is_some() || volume.local.is_some() {
            Storage::Local
        } else if claim.access_modes.iter().flatten().any(|mode| mode.ends_with("Many")) {
            Storage::Shared
        } else {
            Storage::Exclusive
        })
    }

    /// Cancels the moves that take too long. Returns true if one is under way.
    ///
    /// Any pod can have the annotation, so it counts only at the start of a term, and only for one deadline.
    async fn watch_moves(&self) -> Result<bool, ControlError> {
        let cache = &self.context.cache;
        let known = self.moves.lock().clone();
        let moves = known.unwrap_or_else(|| {
            let earlier = cache.all::<Pod>().into_iter().filter(|pod| is_moving(pod));
            earlier.map(|pod| (Key::of(&*pod), Instant::now() + MOVE_MAX)).collect()
        });
        let mut left = Vec::new();
        let mut result = Ok(());
        for (key, deadline) in moves {
            let Some(pod) = cache.get::<Pod>(&key).filter(|pod| is_moving(pod)) else {
                continue;
            };
            if Instant::now() < deadline {
                left.push((key, deadline));
            } else if let Err(error) = self.cancel(&pod).await {
                // A webhook may refuse the change for good.
                left.extend((Instant::now() < deadline + MOVE_MAX).then_some((key, deadline)));
                result = Err(error);
            }
        }
        let is_under_way = !left.is_empty();
        *self.moves.lock() = Some(left);
        result.map(|()| is_under_way)
    }

    async fn cancel(&self, pod: &Pod) -> Result<(), ControlError> {
        let mut annotations = json!({REBALANCING: null});
        let node = self.context.cache.get::<Node>(&Key::new("", node_of(pod)));
        // Otherwise a drain has taken the move over.
        if node.is_none_or(|node| Availability::of(&node) != Availability::InMaintenance) {
            annotations[REPLACE] = json!(null);
            let message = "The pod stays, because its replacement or its PodDisruptionBudget took too long";
            self.recorder.warning(pod, "RebalancingCancelled", message);
        }
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "annotations": annotations}});
        self.objects.merge::<Pod>(&Key::of(pod), "", &patch).await.map(drop)
    }

    /// Returns true if all the nodes have the architecture of the pod's own, for which alone its images may exist.
    fn have_same_architecture(&self, pod: &Pod, nodes: &[String]) -> bool {
        let architecture = |name: &str| {
            let node = self.context.cache.get::<Node>(&Key::new("", name))?;
            node.metadata.labels.as_ref()?.get(ARCHITECTURE).cloned()
        };
        nodes
            .iter()
            .all(|node| architecture(node) == architecture(node_of(pod)))
    }

    /// Starts a move if there is one. Returns false if the round has nothing left to do.
    async fn step(&self, round: &mut Round, usable: &BTreeSet<String>) -> Result<bool, ControlError> {
        let workloads = self.workloads();
        let is_settled = |workload: &Workload| workload.is_current && workload.replicas.is_settled();
        // The new machine may be unable to run pods.
        if workloads
            .iter()
            .any(|it| round.last_moved.as_ref() == Some(&it.uid) && !is_settled(it))
        {
            return Ok(true);
        }
        let mut is_waiting = false;
        let mut candidates = Vec::new();
        for workload in &workloads {
            let storage = |claim: &str| self.storage(&workload.namespace, claim).unwrap_or(Storage::Local);
            let is_new = round
                .examined
                .get(&workload.uid)
                .is_none_or(|it| workload.replicas.crowding() < *it);
            match workload.replicas.candidate(usable, &storage).filter(|_| is_new) {
                Some(pod) if is_settled(workload) => candidates.push((workload, pod)),
                Some(_) => is_waiting = true,
                None => {}
            }
        }
        let replicas = workloads.iter().flat_map(|workload| &workload.replicas.pods);
        let doubtful = BTreeSet::from_iter(replicas.filter(|pod| !is_serving(pod)).map(|pod| node_of(pod)));
        for batch in candidates.chunks(TRIALS_MAX) {
            let trials = Vec::from_iter(batch.iter().map(|(it, pod)| (&***pod, it.replicas.is_sequential)));
            for ((workload, pod), nodes) in batch.iter().zip(self.placer.destinations(&trials)) {
                // Without a surge, the pod is gone before its replacement shows whether it can run there.
                let is_at_risk = workload.mode == EVICT;
                let is_improved = workload.replicas.is_improved(pod, &nodes)
                    && (!is_at_risk || self.have_same_architecture(pod, &nodes));
                let is_doubtful = is_at_risk && nodes.iter().any(|node| doubtful.contains(node.as_str()));
                if is_improved && (is_doubtful || !pods::evict(&self.objects, pod, true).await?) {
                    is_waiting = true;
                    continue;
                }
                round
                    .examined
                    .insert(workload.uid.clone(), workload.replicas.crowding());
                if is_improved {
                    round.last_moved = Some(workload.uid.clone());
                    return self.start_move(pod, workload.mode).await.map(|()| true);
                }
            }
        }
        Ok(is_waiting)
    }

    async fn start_move(&self, pod: &Pod, mode: &str) -> Result<(), ControlError> {
        let annotations = json!({REPLACE: mode, REBALANCING: "true"});
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "annotations": annotations}});
        // The change may succeed although its answer is lost.
        *self.moves.lock() = Some(vec![(Key::of(pod), Instant::now() + MOVE_MAX)]);
        self.objects.merge::<Pod>(&Key::of(pod), "", &patch).await?;
        self.rounds.lock().note_move(Instant::now(), PAUSE);
        let node = node_of(pod);
        tracing::info!(pod = %Key::of(pod), node, "moving a pod to a node with fewer replicas");
        let message = format!("Replacing the pod, because node {node} has more of its replicas than another");
        self.recorder.normal(pod, "Rebalancing", message);
        Ok(())
    }
}

impl Reconciler for Rebalancer {
    const NAME: &'static str = "pod-rebalancer";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Pod>().reads::<Namespace>().reads::<ReplicationController>();
        on.reads::<PersistentVolumeClaim>().reads::<PersistentVolume>();
        on.reads::<ReplicaSet>().reads::<Deployment>().reads::<StatefulSet>();
        on.watches::<Node>(|change, _| {
            let availability = |node: &Option<Arc<Node>>| node.as_deref().map(Availability::of);
            only_key(availability(&change.before) != availability(&change.after))
        });
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let nodes = self.context.cache.all::<Node>();
        let turn = self.rounds.lock().observe(&nodes, Instant::now());
        if self.watch_moves().await? {
            self.rounds.lock().note_move(Instant::now(), PAUSE);
            return Ok(Requeue::After(MOVING));
        }
        let number = match turn {
            Turn::Idle => return Ok(Requeue::OnChange),
            Turn::Wait(time) => return Ok(Requeue::After(time)),
            Turn::Round(number) => number,
        };
        // A leader of 0.4.0 would not finish a replacement.
        let is_allowed = revoada_core::format::has_custody(self.context.deps.members.format_level())
            && !self.is_exempt("kube-system");
        let mut round = std::mem::take(&mut *self.round.lock());
        if round.number != number {
            round = Round {
                number,
                ..Round::default()
            };
        }
        let usable = nodes
            .iter()
            .filter(|node| Availability::of(node) == Availability::Usable);
        let usable = BTreeSet::from_iter(usable.filter_map(|node| node.metadata.name.clone()));
        let has_more = if is_allowed {
            self.step(&mut round, &usable).await
        } else {
            Ok(false)
        };
        *self.round.lock() = round;
        if has_more? {
            return Ok(Requeue::After(PAUSE));
        }
        self.rounds.lock().finish();
        Ok(Requeue::OnChange)
    }
}

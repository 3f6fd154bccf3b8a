//! Pod failover: makes controllers replace the stateless pods of dead and unhealthy machines, without waiting for the
//! default tolerations to expire.

mod pace;
pub(crate) mod plan;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::{SHUT_DOWN, has};
use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
    controller_of, times,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use self::pace::{Failing, Pace};
use self::plan::{Candidate, Fault, Move, Owner, Siblings, Stay};
use crate::pods::{self, disruption, node_of, resolve};
use crate::taint_eviction::zones::{ZoneNode, Zones};

/// Interval between reconciles while a node waits for its turn, or a pod for its replacement.
const WAITING: Duration = Duration::from_secs(1);
/// Interval between checks of the pods that stay on a failing node.
const RECHECK: Duration = Duration::from_secs(5);
/// Longest time for which room is reserved for a replacement that has not been created.
const RESERVATION_MS: u64 = 60_000;
const BUDGET_REFUSED: &str = "its PodDisruptionBudget does not allow that";

/// The built-in CSI driver. It attaches a volume to one node, whatever the claim's access mode.
const ONE_NODE_DRIVER: &str = "volume.engenho.io";

/// The scheduler, as pod failover and rebalancing use it.
pub trait Placer: Send + Sync + 'static {
    /// Returns whether the replacement of each pod in `leaving` would fit. Pending pods, the replacements of `expected`
    /// and those of earlier pods in `leaving` take their room first. `avoided` has the names of the failing nodes.
    fn place(&self, expected: &[Arc<Pod>], leaving: &[Arc<Pod>], avoided: &BTreeSet<&str>) -> Vec<Result<(), Misfit>>;

    /// Returns the best nodes for the replacement of each pod, if no other moves. The flag is set for a pod that is gone
    /// by then. A pod gets none unless its scheduling profile spreads replicas.
    fn destinations(&self, pods: &[(&Pod, bool)]) -> Vec<Vec<String>>;
}

/// The reason why a pod's replacement might not run on a healthy node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// No node passes the filters.
    NoRoom,
    /// A failing node passes the filters.
    FailingNode,
    /// The pod belongs to another scheduler.
    OtherScheduler,
}

impl Misfit {
    fn reason(self) -> &'static str {
        match self {
            Self::NoRoom => "it fits on no other node",
            Self::FailingNode => "its replacement could be scheduled to a failing node",
            Self::OtherScheduler => "it belongs to another scheduler",
        }
    }
}

/// The pod failover controller.
pub(crate) struct PodFailover {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    placer: Arc<dyn Placer>,
    began: Instant,
    pace: Mutex<Pace>,
    /// By the UID of their controller, the moved pods that it has not replaced yet.
    reservations: Mutex<BTreeMap<String, Reservation>>,
    /// By UID, the pods that stay, with the reason in their last Event.
    blocked: Mutex<BTreeMap<String, &'static str>>,
    /// The pods that serve until their replacement is ready.
    released: Mutex<BTreeSet<Key>>,
}

#[derive(Default)]
struct Reservation {
    pods: Vec<Arc<Pod>>,
    /// The UIDs of the controller's pods. Any other is a replacement.
    known: BTreeSet<String>,
    until_ms: u64,
}

/// The names of the nodes that are not healthy.
#[derive(Default)]
struct Unhealthy<'a> {
    /// Those that are degraded or down.
    avoided: BTreeSet<&'a str>,
    /// Those without a heartbeat, also during their grace period. Their pods' readiness may be out of date.
    silent: BTreeSet<&'a str>,
}

/// The decision on one pod.
struct Step {
    pod: Arc<Pod>,
    fault: Fault,
    decision: Result<Move, Stay>,
}

fn uid(metadata: &ObjectMeta) -> &str {
    metadata.uid.as_deref().unwrap_or_default()
}

fn owner_of(cache: &Cache, pod: &Pod) -> Option<Owner> {
    let (namespace, owner) = (pod.metadata.namespace.as_deref()?, controller_of(&pod.metadata)?);
    match owner.kind.as_str() {
        "ReplicaSet" => {
            let set = resolve::<ReplicaSet>(cache, namespace, owner)?;
            let deployment = match controller_of(&set.metadata).filter(|owner| owner.kind == "Deployment") {
                Some(owner) => Some(resolve(cache, namespace, owner)?),
                None => None,
            };
            Some(Owner::ReplicaSet(set, deployment))
        }
        "ReplicationController" => resolve(cache, namespace, owner).map(Owner::ReplicationController),
        "Job" => resolve(cache, namespace, owner).map(Owner::Job),
        _ => None,
    }
}

impl PodFailover {
    pub(crate) fn new(context: &ControllerContext, placer: Arc<dyn Placer>) -> Self {
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            recorder: context.privileged_recorder(Self::NAME),
            placer,
            began: Instant::now(),
            pace: Mutex::default(),
            reservations: Mutex::default(),
            blocked: Mutex::default(),
            released: Mutex::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn switch(&self, namespace: &str) -> Option<bool> {
        plan::switch(&self.context.cache.get::<Namespace>(&Key::new("", namespace))?.metadata)
    }

    /// Returns the nodes to vacate now, and whether others wait.
    fn due_nodes(&self) -> (Vec<(String, Failing)>, bool) {
        let (cache, mut zones) = (&self.context.cache, Zones::default());
        for node in cache.all::<Node>() {
            // As tainted, so that a zone also exists if all its nodes are excluded from the disruption check.
            zones.change(&Key::of(&*node).name, Some(ZoneNode::of(&node, Some(0))), 0);
        }
        let (mut due, is_waiting) = self.pace.lock().admit(&zones, self.now_ms());
        let admitted = due.len();
        // Without its taint, a node would get the replacements.
        due.retain(|(name, failing)| {
            let node = cache.get::<Node>(&Key::new("", name));
            let mut taints = node
                .iter()
                .flat_map(|node| &node.spec)
                .flat_map(|spec| &spec.taints)
                .flatten();
            let is_awaited = node.as_ref().is_some_and(|node| has(&node.metadata.labels, SHUT_DOWN));
            !is_awaited && taints.any(|taint| taint.key == failing.fault.taint())
        });
        let is_waiting = is_waiting || due.len() < admitted;
        (due, is_waiting)
    }

    /// Counts a controller's pods other than `pod`. `moving` has the UIDs of those that are about to move.
    fn siblings(&self, owner: &str, pod: &Pod, unhealthy: &Unhealthy<'_>, moving: &BTreeSet<String>) -> Siblings {
        let mut siblings = Siblings::default();
        for other in self.context.cache.owned::<Pod>(owner) {
            if moving.contains(uid(&other.metadata)) {
                siblings.moving += 1;
            } else if other.metadata.uid != pod.metadata.uid
                && plan::is_serving(&other)
                && !unhealthy.silent.contains(node_of(&other))
            {
                match unhealthy.avoided.contains(node_of(&other)) {
                    true => siblings.degraded += 1,
                    false => siblings.healthy += 1,
                }
            }
        }
        siblings
    }

    /// Returns whether several nodes can mount a claim at once.
    fn is_shared(&self, claim: &Key) -> bool {
        let cache = &self.context.cache;
        let claim = cache.get::<PersistentVolumeClaim>(claim);
        let Some(spec) = claim.as_ref().and_then(|claim| claim.spec.as_ref()) else {
            return false;
        };
        let volume = cache.get::<PersistentVolume>(&Key::new("", spec.volume_name.as_deref().unwrap_or_default()));
        let csi = volume.as_ref().and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
        spec.access_modes.iter().flatten().any(|mode| mode.ends_with("Many"))
            && csi.is_none_or(|csi| csi.driver != ONE_NODE_DRIVER)
    }

    /// Decides on the pods of the nodes that are due.
    fn steps(&self, due: &[(String, Failing)], unhealthy: &Unhealthy<'_>) -> Vec<Step> {
        let (cache, mut all) = (&*self.context.cache, Vec::new());
        for (node, failing) in due {
            all.extend(cache.by_index::<Pod>(node).into_iter().map(|pod| (pod, failing)));
        }
        all.retain(|(pod, _)| self.switch(&Key::of(&**pod).namespace) != Some(false));
        // Scarce room goes to pods that can move, and then by priority.
        all.sort_by_cached_key(|(pod, _)| {
            let is_refused = self.blocked.lock().get(uid(&pod.metadata)) == Some(&BUDGET_REFUSED);
            (is_refused, Reverse(pod.spec.as_ref().and_then(|spec| spec.priority)))
        });
        let (mut steps, mut leaving, mut moving) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (pod, failing) in all {
            let is_shared = |claim: &str| self.is_shared(&Key::new(&Key::of(&*pod).namespace, claim));
            let owner = owner_of(cache, &pod).filter(|_| plan::is_active(&pod));
            let siblings = owner
                .as_ref()
                .map(|it| self.siblings(uid(it.metadata()), &pod, unhealthy, &moving));
            let candidate = Candidate {
                pod: &pod,
                owner: owner.as_ref(),
                siblings: siblings.unwrap_or_default(),
                fault: failing.fault,
                lasted_ms: self.now_ms().saturating_sub(failing.since_ms),
                is_shared: &is_shared,
            };
            let (fault, decision) = (failing.fault, candidate.decide());
            if decision.is_ok() {
                moving.insert(uid(&pod.metadata).to_owned());
                leaving.push(Arc::clone(&pod));
            }
            steps.push(Step { pod, fault, decision });
        }
        if !leaving.is_empty() {
            let fits = self.placer.place(&self.unreplaced(), &leaving, &unhealthy.avoided);
            for (step, fit) in steps.iter_mut().filter(|step| step.decision.is_ok()).zip(fits) {
                step.decision = fit.map_err(|misfit| Stay::Because(misfit.reason())).and(step.decision);
            }
        }
        steps
    }

    /// Returns the moved pods whose replacements do not exist yet.
    fn unreplaced(&self) -> Vec<Arc<Pod>> {
        let mut reservations = self.reservations.lock();
        reservations.retain(|owner, reservation| {
            for pod in self.context.cache.owned::<Pod>(owner) {
                if reservation.known.insert(uid(&pod.metadata).to_owned()) {
                    reservation.pods.pop();
                }
            }
            !reservation.pods.is_empty() && self.now_ms() < reservation.until_ms
        });
        reservations.values().flat_map(|it| it.pods.clone()).collect()
    }

    /// Moves a pod. Returns false if its budget does not allow that.
    async fn carry_out(&self, pod: &Arc<Pod>, fault: Fault, how: Move) -> Result<bool, ControlError> {
        let owner = controller_of(&pod.metadata).map_or("", |owner| &owner.uid);
        let known = self.context.cache.owned::<Pod>(owner);
        let action = match how {
            Move::Delete => {
                // A kubelet that returns, and a Job, must find the condition on the terminating pod.
                self.mark(pod, fault).await?;
                pods::delete(&self.objects, pod, None).await?;
                "deleting the pod so that it is replaced on another node"
            }
            Move::Evict if !self.evict(pod, fault).await? => return Ok(false),
            Move::Evict => "evicting the pod so that it is replaced on another node",
            Move::Release => {
                let patch = plan::release_patch(pod, fault);
                self.objects.merge::<Pod>(&Key::of(&**pod), "", &patch).await?;
                "starting a replacement on another node, and keeping the pod until that is ready"
            }
        };
        let (node, reason) = (node_of(pod), fault.reason());
        tracing::info!(pod = %Key::of(&**pod), node, reason, "moving a pod off a failing node");
        let message = format!("Node {node} {}; {action}", fault.predicate());
        self.recorder.warning(&**pod, "PodFailover", message);
        let mut reservations = self.reservations.lock();
        let reservation = reservations.entry(owner.to_owned()).or_insert_with(|| Reservation {
            known: known.iter().map(|pod| uid(&pod.metadata).to_owned()).collect(),
            ..Reservation::default()
        });
        reservation.pods.push(Arc::clone(pod));
        reservation.until_ms = self.now_ms() + RESERVATION_MS;
        Ok(true)
    }

    /// Sets the `DisruptionTarget` condition.
    async fn mark(&self, pod: &Pod, fault: Fault) -> Result<(), ControlError> {
        let message = format!("Pod failover: Node {} {}", node_of(pod), fault.predicate());
        let mut condition = disruption(fault.reason(), &message);
        condition.last_transition_time = Some(times::typed(self.context.now_unix_ms()));
        pods::patch_condition(&self.objects, pod, &json!(condition)).await
    }

    /// Evicts a pod. Returns false if its budget does not allow that.
    async fn evict(&self, pod: &Pod, fault: Fault) -> Result<bool, ControlError> {
        pods::keep_empty_dirs(&self.objects, pod, fault.reason()).await?;
        let is_evicted = pods::evict(&self.objects, pod, false).await?;
        if is_evicted {
            self.mark(pod, fault).await?;
        }
        Ok(is_evicted)
    }

    /// Ends a released pod once a replacement is ready, or its ReplicaSet wants no pods.
    async fn retire(&self, key: &Key, unhealthy: &Unhealthy<'_>) -> Result<(), ControlError> {
        let cache = &*self.context.cache;
        let Some(pod) = cache.get::<Pod>(key) else {
            return Ok(());
        };
        let Some((owner, fault)) = plan::released(&pod) else {
            return Ok(());
        };
        let set = resolve::<ReplicaSet>(cache, &key.namespace, owner);
        if set.is_some_and(|set| set.spec.replicas == Some(0)) {
            pods::delete(&self.objects, &pod, None).await?;
        } else if self.siblings(&owner.uid, &pod, unhealthy, &BTreeSet::new()).healthy > 0 {
            self.evict(&pod, fault).await?;
        }
        Ok(())
    }
}

impl Reconciler for PodFailover {
    const NAME: &'static str = "pod-failover";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Node>().reads::<Namespace>();
        on.reads::<PersistentVolumeClaim>().reads::<PersistentVolume>();
        on.reads::<ReplicaSet>().reads::<Deployment>();
        on.reads::<ReplicationController>().reads::<Job>();
        on.singleton().signal(self.context.deps.members.watch());
        let weak = Arc::downgrade(&self);
        on.watches::<Pod>(move |change, _| {
            if let Some(this) = weak.upgrade() {
                match change.after.as_deref().and_then(plan::released) {
                    Some(_) => this.released.lock().insert(change.key.clone()),
                    None => this.released.lock().remove(&change.key),
                };
            }
            Vec::new()
        });
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let (members, health) = (self.context.deps.members.nodes(), self.context.deps.members.health());
        let is_failing = self.pace.lock().observe(&members, &health, self.now_ms());
        let mut unhealthy = Unhealthy::default();
        for member in &members {
            if !member.is_alive || health.verdicts.is_degraded(&member.member_id) {
                unhealthy.avoided.insert(&member.name);
            }
            if !member.is_alive || health.silent.contains(&member.member_id) {
                unhealthy.silent.insert(&member.name);
            }
        }
        let (due, mut is_waiting) = match is_failing && self.switch("kube-system") == Some(true) {
            true => self.due_nodes(),
            false => (Vec::new(), false),
        };
        let (steps, released) = (self.steps(&due, &unhealthy), self.released.lock().clone());
        let (count, mut errors, mut blocked) = (steps.len() + released.len(), Vec::new(), BTreeMap::new());
        for Step { pod, fault, decision } in steps {
            let reason = match decision {
                Ok(how) => match self.carry_out(&pod, fault, how).await {
                    Ok(false) => BUDGET_REFUSED,
                    result => {
                        errors.extend(result.err());
                        is_waiting = true;
                        continue;
                    }
                },
                Err(Stay::Because(reason)) => reason,
                Err(Stay::Quietly) => continue,
            };
            if self.blocked.lock().get(uid(&pod.metadata)) != Some(&reason) {
                let (node, predicate) = (node_of(&pod), fault.predicate());
                let message = format!("Node {node} {predicate}, but the pod is not moved, because {reason}");
                self.recorder.warning(&*pod, "PodFailoverBlocked", message);
            }
            blocked.insert(uid(&pod.metadata).to_owned(), reason);
        }
        *self.blocked.lock() = blocked;
        self.reservations.lock().retain(|_, it| self.now_ms() < it.until_ms);
        for key in &released {
            errors.extend(self.retire(key, &unhealthy).await.err());
        }
        match ControlError::partial("Pods", count, errors) {
            Some(error) => Err(error),
            None if is_waiting || !released.is_empty() => Ok(Requeue::After(WAITING)),
            None if is_failing => Ok(Requeue::After(RECHECK)),
            None => Ok(Requeue::OnChange),
        }
    }
}

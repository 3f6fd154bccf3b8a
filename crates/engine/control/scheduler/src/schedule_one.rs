//! The scheduling cycle for one pod: filter, score and select a node, or run PostFilter (preemption) if none fits.

use std::collections::BTreeSet;

use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::Pod;

use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::cycle_state::{CycleState, PreFilterFailure, listed};
use crate::dra::claims::{ClaimBinding, Deallocation};
use crate::framework::{ExtensionPoint, IncomingPod, Plugin, Rejection, Score};
use crate::message::{self, Reasons};
use crate::plugins::dynamic_resources::{self, DeviceClaims};
use crate::plugins::{self, volume_binding::Claims};
use crate::preemption::{self, Outcome};
use crate::profile::{Profile, default_weight};

/// Minimum number of feasible nodes to find. In smaller clusters, all nodes are evaluated.
const NODES_MIN: usize = 100;
/// Lower bound of the adaptive `percentageOfNodesToScore`.
const PERCENT_MIN: usize = 5;

/// Volume bindings that a scheduling decision implies.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Volumes {
    /// PersistentVolumes to bind, each with the name of its claim.
    pub bind: Vec<(String, String)>,
    /// Claims to provision dynamically on the selected node.
    pub provision: Vec<String>,
}

/// A preemption victim.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Victim {
    /// `namespace/name`.
    pub key: String,
    /// UID of the pod.
    pub uid: String,
}

/// Result of a successful preemption.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Nomination {
    /// The nominated node.
    pub node: String,
    /// The pods to preempt, most important first.
    pub victims: Vec<Victim>,
    /// Lower-priority pods (`namespace/name`) that lose their nomination for this node.
    pub displaced: Vec<String>,
}

/// The update to a pod's `nominatedNodeName`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Nominated {
    /// Leave the nominated node as it is.
    Unchanged,
    /// Clear the nominated node.
    Cleared,
    /// Preempt the victims and nominate their node.
    On(Nomination),
}

/// Result of a successful scheduling cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// Name of the selected node.
    pub node: String,
    /// Volumes to bind or provision before the pod is bound.
    pub volumes: Volumes,
    /// ResourceClaims to allocate and reserve before the pod is bound.
    pub claims: Vec<ClaimBinding>,
    /// Number of nodes evaluated.
    pub evaluated: usize,
    /// Number of evaluated nodes that were feasible.
    pub feasible: usize,
}

/// Result of a failed scheduling cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FitError {
    /// Message of the `PodScheduled` condition and the FailedScheduling Event.
    pub message: String,
    /// The plugins that rejected nodes. Their queueing hints requeue the pod. If empty, the pod is retried after
    /// backoff.
    pub plugins: BTreeSet<Plugin>,
    /// The update to the pod's nominated node.
    pub nominated: Nominated,
    /// A ResourceClaim to deallocate so that the next attempt can succeed.
    pub deallocate: Option<Deallocation>,
    /// True if a plugin failed. The condition's reason is then `SchedulerError` and not `Unschedulable`.
    pub is_error: bool,
}

/// Result of a scheduling cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// A node was selected.
    Placed(Placement),
    /// No node fits.
    Unschedulable(FitError),
}

/// Mixes a seed with splitmix64.
fn scramble(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Derives a pseudo-random number below `end` from the seed.
pub(crate) fn below(seed: u64, end: usize) -> usize {
    (scramble(seed) % (end.max(1) as u64)) as usize
}

/// Returns the number of feasible nodes at which filtering stops (`percentageOfNodesToScore`).
fn feasible_nodes_to_find(cluster: &Cluster, profile: &Profile, state: &CycleState, nodes: usize) -> usize {
    let scores_devices =
        state.device_claims.is_some() && profile.device_score_weight.is_some() && dynamic_resources::is_scored(cluster);
    if profile.at(ExtensionPoint::Score).is_empty() && !scores_devices {
        return 1;
    }
    if nodes < NODES_MIN {
        return nodes;
    }
    let adapted = || 50_usize.saturating_sub(nodes / 125).max(PERCENT_MIN);
    (nodes * profile.nodes_percent.unwrap_or_else(adapted) / 100).max(NODES_MIN)
}

/// The feasible and the rejected nodes of one cycle.
#[derive(Default)]
struct FilterResults {
    feasible: Vec<NodeId>,
    rejected: Vec<(NodeId, Plugin, Rejection)>,
    /// Rejected nodes whose reasons have not been built.
    excluded: Vec<NodeId>,
}

impl FilterResults {
    fn evaluated(&self) -> usize {
        self.feasible.len() + self.rejected.len() + self.excluded.len()
    }
}

/// Refreshes the snapshot's lazily built indexes for this pod.
pub(crate) fn refresh_indexes(cluster: &mut Cluster, profile: &Profile, pod: &IncomingPod<'_>) {
    let own = pod.class.affinity.iter().flat_map(|affinity| affinity.topologies());
    let own = own.chain(plugins::selector_topologies(pod.pod));
    let keys: Vec<&str> = own.chain(plugins::spread_topologies(pod.pod, &profile.args)).collect();
    cluster.refresh_indexes(&keys);
}

/// Runs one scheduling cycle. The result is deterministic for a given cluster, pod and seed; the seed breaks ties.
///
/// The only state that advances is the index at which the next cycle starts. The caller must call [`Cluster::assume`].
pub fn schedule(cluster: &mut Cluster, profile: &Profile, pod: &Pod, seed: u64) -> Decision {
    let pod = IncomingPod::new(pod);
    refresh_indexes(cluster, profile, &pod);
    let total = cluster.order().len();
    if total == 0 {
        return Decision::Unschedulable(FitError {
            message: "no nodes available to schedule pods".to_owned(),
            plugins: BTreeSet::new(),
            nominated: Nominated::Cleared,
            deallocate: None,
            is_error: false,
        });
    }
    let state = match CycleState::new(cluster, profile, &pod) {
        Ok(state) => state,
        Err(refused) => return refuse_all(cluster, profile, &pod, refused),
    };
    let mut results = find_feasible_nodes(cluster, profile, &pod, &state);
    if let Some((_, plugin, error)) = results.rejected.iter().find(|(_, _, rejection)| rejection.is_error) {
        return Decision::Unschedulable(FitError {
            message: format!("running \"{plugin}\" filter plugin: {}", error.reasons.join(", ")),
            plugins: BTreeSet::new(),
            nominated: Nominated::Cleared,
            deallocate: None,
            is_error: true,
        });
    }
    if results.feasible.is_empty() {
        return refuse(cluster, profile, &pod, &state, results, seed);
    }
    let evaluated = results.evaluated();
    let feasible = results.feasible.len();
    let node = select_host(cluster, profile, &pod, &state, &mut results.feasible, seed);
    let claims = state.device_claims.as_deref();
    let claims = claims.filter(|_| profile.has(ExtensionPoint::PreBind, Plugin::DynamicResources));
    Decision::Placed(Placement {
        claims: claims.map(|claims| claims.bindings(node)).unwrap_or_default(),
        volumes: volumes(cluster, profile, &pod, node),
        node: cluster.node(node).map(|node| node.name.to_string()).unwrap_or_default(),
        evaluated,
        feasible,
    })
}

/// Filters nodes until enough are feasible: first the nominated node, then from where the last cycle stopped.
fn find_feasible_nodes(
    cluster: &mut Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    state: &CycleState,
) -> FilterResults {
    let mut results = FilterResults::default();
    let nominated = pod
        .pod
        .status
        .as_ref()
        .and_then(|status| status.nominated_node_name.as_deref());
    if let Some(node) = nominated.and_then(|name| cluster.node_named(name)) {
        let allowed = state.nodes.as_ref().is_none_or(|nodes| nodes.contains(&*node.name));
        if allowed && state.check(cluster, node).is_ok() {
            results.feasible.push(node.id);
            return results;
        }
    }
    let only: Option<Vec<NodeId>> = state.nodes.as_ref().map(|names| {
        let nodes = names.iter().filter_map(|name| cluster.node_named(name));
        nodes.map(|node| node.id).collect()
    });
    let nodes = only.as_deref().unwrap_or(cluster.order());
    let (count, total) = (nodes.len(), cluster.order().len());
    let feasible_nodes_to_find = feasible_nodes_to_find(cluster, profile, state, count);
    let start = if count == 0 { 0 } else { cluster.next_start % count };
    for id in nodes[start..].iter().chain(&nodes[..start]) {
        let Some(node) = cluster.node(*id) else {
            continue;
        };
        if state.excludes(node) {
            results.excluded.push(*id);
            continue;
        }
        match state.check(cluster, node) {
            Ok(()) => results.feasible.push(*id),
            Err((plugin, rejection)) => {
                let aborts = rejection.is_error;
                results.rejected.push((*id, plugin, rejection));
                if aborts {
                    break;
                }
            }
        }
        if results.feasible.len() >= feasible_nodes_to_find {
            break;
        }
    }
    if results.feasible.is_empty() {
        let explained = results.excluded.drain(..).filter_map(|id| {
            let (plugin, rejection) = state.check(cluster, cluster.node(id)?).err()?;
            Some((id, plugin, rejection))
        });
        results.rejected.extend(explained);
    }
    let next = cluster.next_start + results.evaluated();
    cluster.next_start = next % total.max(1);
    results
}

/// Combined result of the PostFilter plugins.
struct PostFilterResult {
    message: String,
    nominated: Nominated,
    deallocate: Option<Deallocation>,
}

/// Runs the PostFilter plugins in order until one nominates a node or fails.
///
/// `dra_ran` is set if PreFilter reached DynamicResources. Otherwise upstream's plugin finds no cycle state and fails.
fn post_filter(
    cluster: &Cluster,
    profile: &Profile,
    pod: &Pod,
    dra_ran: bool,
    claims: Option<&DeviceClaims>,
    mut preempt: impl FnMut() -> Outcome,
) -> PostFilterResult {
    let mut messages: Vec<String> = Vec::new();
    let (mut nominated, mut deallocate) = (Nominated::Unchanged, None);
    for (plugin, _) in profile.at(ExtensionPoint::PostFilter) {
        match plugin {
            Plugin::DynamicResources => {
                if !dra_ran {
                    return PostFilterResult {
                        message: "not found".to_owned(),
                        nominated: Nominated::Unchanged,
                        deallocate,
                    };
                }
                let (message, claim) = dynamic_resources::post_filter(claims, pod);
                deallocate = claim;
                messages.push(message.to_owned());
            }
            Plugin::DefaultPreemption => match preempt() {
                Outcome::Nominate(nomination) => {
                    let mut message = String::new();
                    if cluster.features().version() >= KubernetesVersion::V1_37 {
                        message = format!(
                            "preemption: found a potential placement for pod on node {}, preempting {} victims",
                            nomination.node,
                            nomination.victims.len()
                        );
                    }
                    return PostFilterResult {
                        message,
                        nominated: Nominated::On(nomination),
                        deallocate,
                    };
                }
                Outcome::NotEligible(message) => messages.push(format!("preemption: {message}")),
                Outcome::NoCandidates(message) => {
                    messages.push(format!("preemption: {message}"));
                    nominated = Nominated::Cleared;
                }
            },
            _ => {}
        }
    }
    PostFilterResult {
        message: messages.join(", "),
        nominated,
        deallocate,
    }
}

/// Builds the failure for a pod that a PreFilter plugin rejected.
fn refuse_all(cluster: &Cluster, profile: &Profile, pod: &IncomingPod<'_>, refused: PreFilterFailure) -> Decision {
    let total = cluster.order().len();
    let dra_ran = refused.ran.contains(&Plugin::DynamicResources);
    let after = post_filter(cluster, profile, pod.pod, dra_ran, None, || {
        preemption::not_helpful(cluster, pod)
    });
    Decision::Unschedulable(FitError {
        message: message::refused(total, &refused.rejection, &after.message),
        plugins: refused.plugins,
        nominated: after.nominated,
        deallocate: after.deallocate,
        is_error: false,
    })
}

/// Builds the failure for a pod that fits on none of the evaluated nodes.
fn refuse(
    cluster: &Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    results: FilterResults,
    seed: u64,
) -> Decision {
    let total = cluster.order().len();
    let (mut reasons, mut plugins) = (Reasons::default(), state.narrowed_by.clone());
    for (_, plugin, rejection) in &results.rejected {
        reasons.add(rejection);
        plugins.insert(*plugin);
    }
    if state.nodes.is_some() {
        let reason = format!("node(s) didn't satisfy plugin(s) {}", listed(&state.narrowed_by));
        reasons.count(reason, total - results.rejected.len());
    }
    let rejected = results
        .rejected
        .into_iter()
        .map(|(node, _, rejection)| (node, rejection))
        .collect::<Vec<_>>();
    let after = post_filter(cluster, profile, pod.pod, true, state.device_claims.as_deref(), || {
        preemption::preempt(cluster, &profile.args, pod, state, &rejected, seed)
    });
    Decision::Unschedulable(FitError {
        message: message::unavailable(total, &reasons, &after.message),
        plugins,
        nominated: after.nominated,
        deallocate: after.deallocate,
        is_error: false,
    })
}

/// Runs PreScore, and returns the applicable score plugins with their weights.
pub(crate) fn scorers(
    cluster: &Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    nodes: &[NodeId],
) -> Vec<(Plugin, i64, Box<dyn Score>)> {
    let score = |(plugin, weight): &(Plugin, i64)| {
        Some((
            *plugin,
            *weight,
            plugins::pre_score(*plugin, cluster, pod, nodes, &profile.args)?,
        ))
    };
    let devices = state.device_claims.as_ref().and_then(|claims| {
        Some((
            Plugin::DynamicResources,
            profile.device_score_weight?,
            dynamic_resources::pre_score(cluster, claims)?,
        ))
    });
    let mut all = Vec::from_iter(
        profile
            .at(ExtensionPoint::Score)
            .iter()
            .filter_map(score)
            .chain(devices),
    );
    // It yields to the pod's own preferences, so it comes last.
    let spread = plugins::replica_spread::pre_score(cluster, profile, pod, nodes, &all);
    all.extend(spread.map(|score| (Plugin::ReplicaSpread, default_weight(Plugin::ReplicaSpread), score)));
    all
}

/// Computes one plugin's normalized scores, from 0 to 100.
pub(crate) fn scores(cluster: &Cluster, score: &dyn Score, nodes: &[NodeId], scores: &mut Vec<i64>) {
    let rows = nodes.iter().filter_map(|node| cluster.node(*node));
    scores.clear();
    scores.extend(rows.map(|node| score.score(cluster, node)));
    score.normalize(nodes, scores);
}

/// Returns the node with the highest weighted score. The seed breaks ties.
fn select_host(
    cluster: &Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    nodes: &mut Vec<NodeId>,
    seed: u64,
) -> NodeId {
    if nodes.len() == 1 {
        return nodes[0];
    }
    let mut totals = vec![0; nodes.len()];
    let mut own = Vec::with_capacity(nodes.len());
    for (_, weight, score) in scorers(cluster, profile, pod, state, nodes) {
        scores(cluster, &*score, nodes, &mut own);
        totals
            .iter_mut()
            .zip(&own)
            .for_each(|(total, score)| *total += weight * score);
    }
    let best = totals.iter().copied().max().unwrap_or(0);
    let mut at = totals.iter();
    nodes.retain(|_| at.next() == Some(&best));
    nodes[below(seed, nodes.len())]
}

/// Returns the volume bindings for a pod on a node, if the profile enables VolumeBinding at PreBind.
fn volumes(cluster: &Cluster, profile: &Profile, pod: &IncomingPod<'_>, node: NodeId) -> Volumes {
    if pod.claims.is_empty() || !profile.has(ExtensionPoint::PreBind, Plugin::VolumeBinding) {
        return Volumes::default();
    }
    let node: Option<&NodeInfo> = cluster.node(node);
    let plan = |node| Claims::new(cluster, pod).and_then(|claims| claims.plan(&cluster.storage, node));
    node.and_then(|node| plan(node).ok()).unwrap_or_default()
}

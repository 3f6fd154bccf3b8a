//! One decision: the node of a pod, or why there is none and what would make room.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;

use crate::cluster::{Cluster, NodeId, NodeRow};
use crate::dra::claims::{ClaimBinding, Deallocation};
use crate::framework::{Incoming, Plugin, Point, Rejection, Score};
use crate::message::{self, Reasons};
use crate::plugins::dynamic_resources::{self, DeviceClaims};
use crate::plugins::{self, volume_binding::Claims};
use crate::preempt::{self, Outcome};
use crate::profile::Profile;
use crate::search::{Refused, Search, listed};

/// With fewer nodes than this, all are looked at.
const NODES_MIN: usize = 100;
/// However many nodes there are, so many percent are looked at.
const PERCENT_MIN: usize = 5;

/// Volumes that a decision settles.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Volumes {
    /// Volumes to bind, each with the name of its claim.
    pub bind: Vec<(String, String)>,
    /// Claims to have a volume made for on the node.
    pub provision: Vec<String>,
}

/// A pod that leaves so that another has room.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Victim {
    /// `namespace/name`.
    pub key: String,
    /// Its uid.
    pub uid: String,
}

/// Room that can be made.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Nomination {
    /// Where.
    pub node: String,
    /// The pods to evict, the most important first.
    pub victims: Vec<Victim>,
    /// Pods of lower priority (`namespace/name`) that waited for room there and are to look elsewhere.
    pub displaced: Vec<String>,
}

/// What becomes of a pod's `nominatedNodeName`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Nominated {
    /// It stays.
    Unchanged,
    /// It is cleared.
    Cleared,
    /// Pods are evicted, and the pod waits for their room.
    On(Nomination),
}

/// The node of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// Its name.
    pub node: String,
    /// Volumes to settle before the pod is bound.
    pub volumes: Volumes,
    /// ResourceClaims to allocate and reserve before the pod is bound.
    pub claims: Vec<ClaimBinding>,
    /// How many nodes were looked at.
    pub evaluated: usize,
    /// How many of them would have done.
    pub feasible: usize,
}

/// Why a pod has no node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// As its condition and event say it.
    pub message: String,
    /// The plugins that refused nodes; what they wait for can bring the pod back. None: it is tried again soon.
    pub plugins: BTreeSet<Plugin>,
    /// What becomes of its nomination.
    pub nominated: Nominated,
    /// A ResourceClaim to deallocate so that the next attempt can succeed.
    pub deallocate: Option<Deallocation>,
    /// True if a plugin failed. The condition's reason is then `SchedulerError` and not `Unschedulable`.
    pub is_error: bool,
}

/// What was decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The pod has a node.
    Placed(Placement),
    /// It has none.
    Unschedulable(Refusal),
}

/// The next number that looks random.
fn scramble(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// A number below `end`, which follows from the seed.
pub(crate) fn below(seed: u64, end: usize) -> usize {
    (scramble(seed) % (end.max(1) as u64)) as usize
}

/// How many nodes that will do are enough to choose from.
fn enough(profile: &Profile, nodes: usize) -> usize {
    if profile.at(Point::Score).is_empty() {
        return 1;
    }
    if nodes < NODES_MIN {
        return nodes;
    }
    let adapted = || 50_usize.saturating_sub(nodes / 125).max(PERCENT_MIN);
    (nodes * profile.nodes_percent.unwrap_or_else(adapted) / 100).max(NODES_MIN)
}

/// What was found out about nodes.
#[derive(Default)]
struct Looked {
    feasible: Vec<NodeId>,
    rejected: Vec<(NodeId, Plugin, Rejection)>,
}

/// Brings up to date what the cluster only makes when asked for.
pub(crate) fn make_ready(cluster: &mut Cluster, profile: &Profile, pod: &Incoming<'_>) {
    let own = pod.class.affinity.iter().flat_map(|affinity| affinity.topologies());
    let own = own.chain(plugins::selector_topologies(pod.pod));
    let keys: Vec<&str> = own.chain(plugins::spread_topologies(pod.pod, &profile.args)).collect();
    cluster.make_ready(&keys);
}

/// Finds a node for a pod. The same cluster, pod and seed give the same answer; the seed chooses among equals.
///
/// The cluster only learns where the next search begins: [`Cluster::assume`] is the caller's.
pub fn schedule(cluster: &mut Cluster, profile: &Profile, pod: &Pod, seed: u64) -> Decision {
    let pod = Incoming::new(pod);
    make_ready(cluster, profile, &pod);
    let total = cluster.order().len();
    if total == 0 {
        return Decision::Unschedulable(Refusal {
            message: "no nodes available to schedule pods".to_owned(),
            plugins: BTreeSet::new(),
            nominated: Nominated::Cleared,
            deallocate: None,
            is_error: false,
        });
    }
    let search = match Search::new(cluster, profile, &pod) {
        Ok(search) => search,
        Err(refused) => return refuse_all(cluster, profile, &pod, refused),
    };
    let mut looked = look(cluster, profile, &pod, &search);
    if let Some((_, plugin, error)) = looked.rejected.iter().find(|(_, _, rejection)| rejection.is_error) {
        return Decision::Unschedulable(Refusal {
            message: format!("running \"{plugin}\" filter plugin: {}", error.reasons.join(", ")),
            plugins: BTreeSet::new(),
            nominated: Nominated::Cleared,
            deallocate: None,
            is_error: true,
        });
    }
    if looked.feasible.is_empty() {
        return refuse(cluster, profile, &pod, &search, looked, seed);
    }
    let evaluated = looked.feasible.len() + looked.rejected.len();
    let feasible = looked.feasible.len();
    let node = choose(cluster, profile, &pod, &mut looked.feasible, seed);
    let claims = search.device_claims.as_deref();
    let claims = claims.filter(|_| profile.has(Point::PreBind, Plugin::DynamicResources));
    Decision::Placed(Placement {
        claims: claims.map(|claims| claims.bindings(node)).unwrap_or_default(),
        volumes: volumes(cluster, profile, &pod, node),
        node: cluster.node(node).map(|node| node.name.to_string()).unwrap_or_default(),
        evaluated,
        feasible,
    })
}

/// Looks at nodes until enough will do: first where room was made for the pod, then from where the last search ended.
fn look(cluster: &mut Cluster, profile: &Profile, pod: &Incoming<'_>, search: &Search) -> Looked {
    let mut looked = Looked::default();
    let nominated = pod
        .pod
        .status
        .as_ref()
        .and_then(|status| status.nominated_node_name.as_deref());
    if let Some(node) = nominated.and_then(|name| cluster.node_named(name)) {
        let allowed = search.nodes.as_ref().is_none_or(|nodes| nodes.contains(&*node.name));
        if allowed && search.check(cluster, node).is_ok() {
            looked.feasible.push(node.id);
            return looked;
        }
    }
    let only: Option<Vec<NodeId>> = search.nodes.as_ref().map(|names| {
        let nodes = names.iter().filter_map(|name| cluster.node_named(name));
        nodes.map(|node| node.id).collect()
    });
    let nodes = only.as_deref().unwrap_or(cluster.order());
    let (count, total) = (nodes.len(), cluster.order().len());
    let enough = enough(profile, count);
    let start = if count == 0 { 0 } else { cluster.next_start % count };
    for id in nodes[start..].iter().chain(&nodes[..start]) {
        let Some(node) = cluster.node(*id) else {
            continue;
        };
        match search.check(cluster, node) {
            Ok(()) => looked.feasible.push(*id),
            Err((plugin, rejection)) => {
                let aborts = rejection.is_error;
                looked.rejected.push((*id, plugin, rejection));
                if aborts {
                    break;
                }
            }
        }
        if looked.feasible.len() >= enough {
            break;
        }
    }
    let next = cluster.next_start + looked.feasible.len() + looked.rejected.len();
    cluster.next_start = next % total.max(1);
    looked
}

/// What PostFilter plugins said.
struct After {
    message: String,
    nominated: Nominated,
    deallocate: Option<Deallocation>,
}

/// Asks the PostFilter plugins in turn until one makes room or cannot go on.
///
/// `looked` tells whether PreFilter got as far as DynamicResources. If not, upstream's plugin finds no state and ends there.
fn post_filter(
    profile: &Profile,
    pod: &Pod,
    looked: bool,
    claims: Option<&DeviceClaims>,
    mut preempt: impl FnMut() -> Outcome,
) -> After {
    let mut said: Vec<String> = Vec::new();
    let (mut nominated, mut deallocate) = (Nominated::Unchanged, None);
    for (plugin, _) in profile.at(Point::PostFilter) {
        match plugin {
            Plugin::DynamicResources => {
                if !looked {
                    return After {
                        message: "not found".to_owned(),
                        nominated: Nominated::Unchanged,
                        deallocate,
                    };
                }
                let (message, claim) = dynamic_resources::post_filter(claims, pod);
                deallocate = claim;
                said.push(message.to_owned());
            }
            Plugin::DefaultPreemption => match preempt() {
                Outcome::Room(nomination) => {
                    return After {
                        message: String::new(),
                        nominated: Nominated::On(nomination),
                        deallocate,
                    };
                }
                Outcome::NotEligible(message) => said.push(format!("preemption: {message}")),
                Outcome::NoRoom(message) => {
                    said.push(format!("preemption: {message}"));
                    nominated = Nominated::Cleared;
                }
            },
            _ => {}
        }
    }
    After {
        message: said.join(", "),
        nominated,
        deallocate,
    }
}

/// No node was even looked at.
fn refuse_all(cluster: &Cluster, profile: &Profile, pod: &Incoming<'_>, refused: Refused) -> Decision {
    let total = cluster.order().len();
    let looked = refused.looked.contains(&Plugin::DynamicResources);
    let after = post_filter(profile, pod.pod, looked, None, || preempt::hopeless(cluster, pod));
    Decision::Unschedulable(Refusal {
        message: message::refused(total, &refused.rejection, &after.message),
        plugins: refused.plugins,
        nominated: after.nominated,
        deallocate: after.deallocate,
        is_error: false,
    })
}

/// Every node that was looked at was refused.
fn refuse(
    cluster: &Cluster,
    profile: &Profile,
    pod: &Incoming<'_>,
    search: &Search,
    looked: Looked,
    seed: u64,
) -> Decision {
    let total = cluster.order().len();
    let (mut reasons, mut plugins) = (Reasons::default(), search.narrowed_by.clone());
    for (_, plugin, rejection) in &looked.rejected {
        reasons.add(rejection);
        plugins.insert(*plugin);
    }
    if search.nodes.is_some() {
        let reason = format!("node(s) didn't satisfy plugin(s) {}", listed(&search.narrowed_by));
        reasons.count(reason, total - looked.rejected.len());
    }
    let rejected = looked
        .rejected
        .into_iter()
        .map(|(node, _, rejection)| (node, rejection))
        .collect::<Vec<_>>();
    let after = post_filter(profile, pod.pod, true, search.device_claims.as_deref(), || {
        preempt::preempt(cluster, &profile.args, pod, search, &rejected, seed)
    });
    Decision::Unschedulable(Refusal {
        message: message::unavailable(total, &reasons, &after.message),
        plugins,
        nominated: after.nominated,
        deallocate: after.deallocate,
        is_error: false,
    })
}

/// What scores nodes for a pod, with weights.
pub(crate) fn scorers(
    cluster: &Cluster,
    profile: &Profile,
    pod: &Incoming<'_>,
    nodes: &[NodeId],
) -> Vec<(Plugin, i64, Box<dyn Score>)> {
    let score = |(plugin, weight): &(Plugin, i64)| {
        Some((
            *plugin,
            *weight,
            plugins::scorer(*plugin, cluster, pod, nodes, &profile.args)?,
        ))
    };
    profile.at(Point::Score).iter().filter_map(score).collect()
}

/// The scores of nodes by one plugin, from 0 to 100.
pub(crate) fn scores(cluster: &Cluster, score: &dyn Score, nodes: &[NodeId], scores: &mut Vec<i64>) {
    let rows = nodes.iter().filter_map(|node| cluster.node(*node));
    scores.clear();
    scores.extend(rows.map(|node| score.score(cluster, node)));
    score.normalize(nodes, scores);
}

/// The best node; the seed decides between equals.
fn choose(cluster: &Cluster, profile: &Profile, pod: &Incoming<'_>, nodes: &mut Vec<NodeId>, seed: u64) -> NodeId {
    if nodes.len() == 1 {
        return nodes[0];
    }
    let mut totals = vec![0; nodes.len()];
    let mut own = Vec::with_capacity(nodes.len());
    for (_, weight, score) in scorers(cluster, profile, pod, nodes) {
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

/// The volumes to settle for a pod on a node, if the profile leaves that to VolumeBinding.
fn volumes(cluster: &Cluster, profile: &Profile, pod: &Incoming<'_>, node: NodeId) -> Volumes {
    if pod.claims.is_empty() || !profile.has(Point::PreBind, Plugin::VolumeBinding) {
        return Volumes::default();
    }
    let node: Option<&NodeRow> = cluster.node(node);
    let plan = |node| Claims::new(cluster, pod).and_then(|claims| claims.plan(&cluster.storage, node));
    node.and_then(|node| plan(node).ok()).unwrap_or_default()
}

//! ReplicaSpread score plugin, which upstream lacks: prefers a node that has no other replica of the pod's workload.
//!
//! Upstream's default constraints can lose against free resources and a cached image, so that one machine runs all
//! replicas. This plugin outweighs those, but never the pod's own preferences or a profile that scores differently.

use super::pod_topology_spread::{matching, own_constraints};
use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::framework::{ExtensionPoint, IncomingPod, Plugin, SCORE_MAX, Score};
use crate::profile::{Profile, Strategy, default_weight};
use crate::schedule_one::scores;

/// Indexed by node: set if the node gets the full score.
struct Preferred(Vec<bool>);

/// Returns true unless the profile packs pods, has its own default constraints, or weighs the other plugins anew.
pub fn spreads_replicas(profile: &Profile) -> bool {
    let has_default_weight = |(plugin, weight): &(Plugin, i64)| *weight == default_weight(*plugin);
    profile.args.spread_is_default
        && profile.args.strategy == Strategy::LeastAllocated
        && profile.has(ExtensionPoint::Score, Plugin::PodTopologySpread)
        && profile.has(ExtensionPoint::Score, Plugin::ReplicaSpread)
        && profile.at(ExtensionPoint::Score).iter().all(has_default_weight)
}

/// `others` has the other plugins that apply to the pod, with their weights.
pub(crate) fn pre_score(
    cluster: &Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    nodes: &[NodeId],
    others: &[(Plugin, i64, Box<dyn Score>)],
) -> Option<Box<dyn Score>> {
    let mut owners = pod.pod.metadata.owner_references.iter().flatten();
    let is_replica = owners.any(|owner| owner.controller == Some(true));
    if !is_replica || own_constraints(pod.pod).is_some() || !spreads_replicas(profile) {
        return None;
    }
    let replicas = matching(cluster, &pod.class.namespace, &cluster.owners.siblings(pod.pod)?);
    let is_vacant = |node: &NodeId| replicas[*node as usize] == 0;
    if nodes.iter().all(is_vacant) || !nodes.iter().any(is_vacant) {
        return None;
    }
    let mut wishes = vec![0; nodes.len()];
    let mut own = Vec::with_capacity(nodes.len());
    for (plugin, weight, score) in others {
        if matches!(
            plugin,
            Plugin::TaintToleration | Plugin::NodeAffinity | Plugin::InterPodAffinity | Plugin::DynamicResources
        ) {
            scores(cluster, &**score, nodes, &mut own);
            wishes
                .iter_mut()
                .zip(&own)
                .for_each(|(sum, score)| *sum += weight * score);
        }
    }
    let ranked = || nodes.iter().zip(&wishes);
    let best_taken = ranked()
        .filter(|(node, _)| !is_vacant(node))
        .map(|(_, wish)| wish)
        .max();
    let mut preferred = vec![false; cluster.nodes_end()];
    for (node, wish) in ranked() {
        preferred[*node as usize] = is_vacant(node) && Some(wish) >= best_taken;
    }
    Some(Box::new(Preferred(preferred)))
}

impl Score for Preferred {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        if self.0[node.id as usize] { SCORE_MAX } else { 0 }
    }
}

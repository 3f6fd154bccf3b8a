//! The built-in filter and score plugins, one per file. Names, rules and reasons are upstream's, except
//! for ReplicaSpread.

pub(crate) mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_resources;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
pub(crate) mod replica_spread;
mod taint_toleration;
pub(crate) mod volume_binding;
mod volume_capacity;
mod volume_colocation;
mod volume_restrictions;
mod volume_zone;

pub use dynamic_resources::awaits_claims;
pub(crate) use node_affinity::topologies as selector_topologies;
pub(crate) use pod_topology_spread::topologies as spread_topologies;
pub(crate) use taint_toleration::{tolerates_node, untolerated_taint};

use crate::cluster::{Cluster, NodeId};
use crate::framework::{IncomingPod, Plugin, PreFilterResult, Rejection, Score};
use crate::profile::Args;

/// Runs a plugin's PreFilter and returns its per-node filter.
///
/// # Errors
/// The pod fits on no node.
pub(crate) fn pre_filter(
    plugin: Plugin,
    cluster: &Cluster,
    pod: &IncomingPod<'_>,
    args: &Args,
) -> Result<PreFilterResult, Rejection> {
    match plugin {
        Plugin::NodeUnschedulable => Ok(node_unschedulable::pre_filter(pod)),
        Plugin::NodeName => Ok(node_name::pre_filter(pod)),
        Plugin::TaintToleration => Ok(taint_toleration::pre_filter(pod)),
        Plugin::NodeAffinity => node_affinity::pre_filter(cluster, pod, args),
        Plugin::NodePorts => Ok(node_ports::pre_filter(pod)),
        Plugin::NodeResourcesFit => Ok(node_resources::pre_filter(cluster, pod, args)),
        Plugin::VolumeRestrictions => volume_restrictions::pre_filter(cluster, pod),
        Plugin::NodeVolumeLimits => Ok(node_volume_limits::pre_filter(cluster, pod)),
        Plugin::VolumeBinding => volume_binding::pre_filter(cluster, pod),
        Plugin::VolumeZone => volume_zone::pre_filter(cluster, pod),
        Plugin::PodTopologySpread => Ok(pod_topology_spread::pre_filter(cluster, pod, args)),
        Plugin::InterPodAffinity => Ok(inter_pod_affinity::pre_filter(cluster, pod)),
        Plugin::DynamicResources => dynamic_resources::pre_filter(cluster, pod, args),
        Plugin::NodeDeclaredFeatures => Ok(node_declared_features::pre_filter(cluster, pod)),
        _ => Ok(PreFilterResult::skip()),
    }
}

/// Runs a plugin's PreScore on the feasible nodes and returns its scorer, or `None` to skip the plugin.
pub(crate) fn pre_score(
    plugin: Plugin,
    cluster: &Cluster,
    pod: &IncomingPod<'_>,
    nodes: &[NodeId],
    args: &Args,
) -> Option<Box<dyn Score>> {
    match plugin {
        Plugin::TaintToleration => Some(taint_toleration::pre_score(pod)),
        Plugin::NodeAffinity => node_affinity::pre_score(cluster, pod, args),
        Plugin::NodeResourcesFit => Some(node_resources::pre_score(cluster, pod, nodes, args)),
        Plugin::NodeResourcesBalancedAllocation => node_resources::balance(cluster, pod, nodes, args),
        Plugin::PodTopologySpread => pod_topology_spread::pre_score(cluster, pod, nodes, args),
        Plugin::InterPodAffinity => inter_pod_affinity::pre_score(cluster, pod, args),
        Plugin::VolumeBinding => volume_capacity::pre_score(cluster, pod, args),
        Plugin::ImageLocality => Some(image_locality::pre_score(cluster, pod)),
        _ => None,
    }
}

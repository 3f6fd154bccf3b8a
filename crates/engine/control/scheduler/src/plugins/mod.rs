//! The plugins, one a file. Names, rules and reasons are upstream's.

pub(crate) mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_name;
mod node_ports;
mod node_resources;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
mod taint_toleration;
pub(crate) mod volume_binding;
mod volume_restrictions;
mod volume_zone;

pub use dynamic_resources::awaits_claims;
pub(crate) use node_affinity::topologies as selector_topologies;
pub(crate) use pod_topology_spread::topologies as spread_topologies;
pub(crate) use taint_toleration::tolerates_node;

use crate::cluster::{Cluster, NodeId};
use crate::framework::{Incoming, Plugin, Prepared, Rejection, Score};
use crate::profile::Args;

/// PreFilter: looks at the pod, and gives back what asks each node.
///
/// # Errors
/// No node will do.
pub(crate) fn prepare(
    plugin: Plugin,
    cluster: &Cluster,
    pod: &Incoming<'_>,
    args: &Args,
) -> Result<Prepared, Rejection> {
    match plugin {
        Plugin::NodeUnschedulable => Ok(node_unschedulable::prepare(pod)),
        Plugin::NodeName => Ok(node_name::prepare(pod)),
        Plugin::TaintToleration => Ok(taint_toleration::prepare(pod)),
        Plugin::NodeAffinity => node_affinity::prepare(cluster, pod, args),
        Plugin::NodePorts => Ok(node_ports::prepare(pod)),
        Plugin::NodeResourcesFit => Ok(node_resources::prepare(pod, args)),
        Plugin::VolumeRestrictions => volume_restrictions::prepare(cluster, pod),
        Plugin::NodeVolumeLimits => Ok(node_volume_limits::prepare(cluster, pod)),
        Plugin::VolumeBinding => volume_binding::prepare(cluster, pod),
        Plugin::VolumeZone => volume_zone::prepare(cluster, pod),
        Plugin::PodTopologySpread => Ok(pod_topology_spread::prepare(cluster, pod, args)),
        Plugin::InterPodAffinity => Ok(inter_pod_affinity::prepare(cluster, pod)),
        Plugin::DynamicResources => dynamic_resources::prepare(cluster, pod, args),
        _ => Ok(Prepared::skip()),
    }
}

/// PreScore: looks at the pod and the nodes that will do, and gives back what scores them; none if the plugin has no
/// preference.
pub(crate) fn scorer(
    plugin: Plugin,
    cluster: &Cluster,
    pod: &Incoming<'_>,
    nodes: &[NodeId],
    args: &Args,
) -> Option<Box<dyn Score>> {
    match plugin {
        Plugin::TaintToleration => Some(taint_toleration::scorer(pod)),
        Plugin::NodeAffinity => node_affinity::scorer(pod, args),
        Plugin::NodeResourcesFit => Some(node_resources::scorer(pod, args)),
        Plugin::NodeResourcesBalancedAllocation => node_resources::balance(pod, args),
        Plugin::PodTopologySpread => pod_topology_spread::scorer(cluster, pod, nodes, args),
        Plugin::InterPodAffinity => inter_pod_affinity::scorer(cluster, pod, args),
        Plugin::ImageLocality => Some(image_locality::scorer(cluster, pod)),
        _ => None,
    }
}

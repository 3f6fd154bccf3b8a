//! Which changes can help a pod that was refused, by the plugin that refused it.

use engenho_apimachinery::{label_selector, required_nodes};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;

use crate::class::{Affinity, Class, claims_of};
use crate::cluster::{NodeId, NodeRow};
use crate::dra::claims;
use crate::framework::Plugin;

/// A change in the cluster.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A node came (`before` is none) or changed.
    Node {
        /// As it was.
        before: Option<&'a Node>,
        /// As it is.
        now: &'a Node,
    },
    /// A node went.
    NodeLeft,
    /// A pod got a node.
    PodPlaced(&'a Pod),
    /// A pod on a node changed.
    PodChanged {
        /// As it was.
        before: &'a Pod,
        /// As it is.
        now: &'a Pod,
    },
    /// A pod left its node, or is over.
    PodLeft(&'a Pod),
    /// A claim came or changed.
    Claim(&'a PersistentVolumeClaim),
    /// A volume came or changed.
    Volume,
    /// A storage class came or changed.
    StorageClass,
    /// A node's drivers came or changed.
    CsiNode,
    /// A driver, or how much it can still make, changed.
    Capacity,
    /// A ResourceClaim was created, or its status or owner changed.
    ResourceClaim(&'a ResourceClaim),
    /// A device became free, or a ResourceSlice or DeviceClass changed.
    Devices,
}

/// What matters of a change, worked out once for all pods.
pub enum Change<'a> {
    Node {
        before: Option<Box<NodeRow>>,
        now: Box<NodeRow>,
    },
    NodeLeft,
    Came(Class),
    /// A pod left, with whether it had claims, or needs less than it did.
    Left(Class, bool),
    Relabeled(Class, Class),
    Claim(&'a PersistentVolumeClaim),
    Volume,
    StorageClass,
    CsiNode,
    Capacity,
    ResourceClaim(&'a ResourceClaim),
    Devices,
}

fn row(node: &Node) -> Box<NodeRow> {
    const NOWHERE: NodeId = 0;
    let mut row = NodeRow::unknown(NOWHERE, node.metadata.name.as_deref().unwrap_or_default().into());
    row.describe(node);
    Box::new(row)
}

impl<'a> Change<'a> {
    /// None if nothing changed that any plugin asks for.
    pub fn new(event: Event<'a>) -> Option<Self> {
        Some(match event {
            Event::Node { before, now } => {
                let (before, now) = (before.map(row), row(now));
                let same = before.as_ref().is_some_and(|before| {
                    before.unschedulable == now.unschedulable
                        && before.allocatable == now.allocatable
                        && before.pods_max == now.pods_max
                        && before.taints == now.taints
                        && before.labels == now.labels
                });
                if same {
                    return None;
                }
                Self::Node { before, now }
            }
            Event::NodeLeft => Self::NodeLeft,
            Event::PodPlaced(pod) => Self::Came(Class::new(pod)),
            Event::PodLeft(pod) => Self::Left(Class::new(pod), !claims_of(pod).is_empty()),
            Event::PodChanged { before, now } => {
                let (before, now) = (Class::new(before), Class::new(now));
                if before.labels != now.labels {
                    Self::Relabeled(before, now)
                } else if before.needs != now.needs {
                    Self::Left(now, false)
                } else {
                    return None;
                }
            }
            Event::Claim(claim) => Self::Claim(claim),
            Event::Volume => Self::Volume,
            Event::StorageClass => Self::StorageClass,
            Event::CsiNode => Self::CsiNode,
            Event::Capacity => Self::Capacity,
            Event::ResourceClaim(claim) => Self::ResourceClaim(claim),
            Event::Devices => Self::Devices,
        })
    }

    /// Whether a pod that `plugin` refused is worth another try.
    pub fn may_help(&self, plugin: Plugin, pod: &Pod) -> bool {
        match self {
            Self::Node { before, now } => node_may_help(plugin, pod, before.as_deref(), now),
            Self::NodeLeft => plugin == Plugin::PodTopologySpread,
            Self::Came(class) => match plugin {
                Plugin::PodTopologySpread => spreads_with(pod, class),
                Plugin::InterPodAffinity => Class::new(pod)
                    .affinity
                    .is_some_and(|own| own.near.iter().any(|term| is_meant(term, class))),
                _ => false,
            },
            Self::Left(class, claims) => match plugin {
                Plugin::NodeResourcesFit => true,
                Plugin::NodePorts => !class.ports.is_empty(),
                Plugin::VolumeRestrictions => *claims || !class.disks.is_empty(),
                Plugin::NodeVolumeLimits => *claims,
                Plugin::PodTopologySpread => spreads_with(pod, class),
                Plugin::InterPodAffinity => kept_apart(pod, class),
                _ => false,
            },
            Self::Relabeled(before, now) => match plugin {
                Plugin::PodTopologySpread => spreads_with(pod, before) != spreads_with(pod, now),
                Plugin::InterPodAffinity => true,
                _ => false,
            },
            Self::Claim(claim) => match plugin {
                Plugin::VolumeBinding | Plugin::VolumeZone | Plugin::VolumeRestrictions | Plugin::NodeVolumeLimits => {
                    let name = claim.metadata.name.as_deref().unwrap_or_default();
                    claim.metadata.namespace == pod.metadata.namespace
                        && claims_of(pod).iter().any(|claim| claim.name == name)
                }
                _ => false,
            },
            Self::Volume | Self::StorageClass => matches!(plugin, Plugin::VolumeBinding | Plugin::VolumeZone),
            Self::CsiNode => matches!(plugin, Plugin::VolumeBinding | Plugin::NodeVolumeLimits),
            Self::Capacity => plugin == Plugin::VolumeBinding,
            Self::ResourceClaim(claim) => {
                plugin == Plugin::DynamicResources
                    && claim.metadata.namespace == pod.metadata.namespace
                    && claims::names(pod).any(|name| Some(name) == claim.metadata.name.as_deref())
            }
            Self::Devices => plugin == Plugin::DynamicResources,
        }
    }
}

fn node_may_help(plugin: Plugin, pod: &Pod, before: Option<&NodeRow>, now: &NodeRow) -> bool {
    let Some(before) = before else {
        // Whatever a new node cannot change is not asked again.
        return match plugin {
            Plugin::NodeUnschedulable => !now.unschedulable,
            Plugin::NodeAffinity => matches_affinity(pod, now),
            Plugin::NodeResourcesFit => is_large_enough(pod, now),
            Plugin::TaintToleration => crate::plugins::tolerates_node(pod, now),
            Plugin::VolumeRestrictions => false,
            _ => true,
        };
    };
    let relabeled = before.labels != now.labels;
    match plugin {
        Plugin::NodeUnschedulable => before.unschedulable && !now.unschedulable,
        Plugin::TaintToleration => before.taints != now.taints && crate::plugins::tolerates_node(pod, now),
        Plugin::NodeAffinity => relabeled && matches_affinity(pod, now),
        Plugin::NodeResourcesFit => {
            let more = before.allocatable != now.allocatable || before.pods_max < now.pods_max;
            more && is_large_enough(pod, now)
        }
        Plugin::PodTopologySpread => relabeled || before.taints != now.taints,
        Plugin::InterPodAffinity | Plugin::VolumeBinding | Plugin::VolumeZone | Plugin::DynamicResources => relabeled,
        _ => false,
    }
}

fn matches_affinity(pod: &Pod, node: &NodeRow) -> bool {
    let required = pod.spec.as_ref().map(|spec| required_nodes!(spec)).unwrap_or_default();
    required.matches(&node.name, &node.labels)
}

/// Whether the pod would fit if the node were empty.
fn is_large_enough(pod: &Pod, node: &NodeRow) -> bool {
    let needs = Class::new(pod).needs.requests;
    let has = &node.allocatable;
    needs.cpu <= has.cpu
        && needs.memory <= has.memory
        && needs.storage <= has.storage
        && needs.others.iter().all(|(name, amount)| *amount <= has.of(name))
}

/// Whether a constraint of the pod counts another. Without constraints of its own the defaults refused it.
fn spreads_with(pod: &Pod, other: &Class) -> bool {
    if pod.metadata.namespace.as_deref().unwrap_or_default() != other.namespace {
        return false;
    }
    let own = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.topology_spread_constraints.as_ref());
    own.is_none_or(|own| {
        let mut selectors = own
            .iter()
            .map(|constraint| label_selector!(constraint.label_selector.as_ref()));
        selectors.any(|selector| selector.matches(&other.labels))
    })
}

/// Whether a term may mean a pod. Labels of namespaces are not known here, so those that select them might.
fn is_meant(term: &crate::class::Term, class: &Class) -> bool {
    term.may_match(&class.namespace, &class.labels)
}

/// Whether one of two pods wants to be far from the other.
fn kept_apart(pod: &Pod, other: &Class) -> bool {
    let own = Class::new(pod);
    let far = |affinity: &Affinity, class: &Class| affinity.far.iter().any(|term| is_meant(term, class));
    own.affinity.as_ref().is_some_and(|affinity| far(affinity, other))
        || other.affinity.as_ref().is_some_and(|affinity| far(affinity, &own))
}

//! Queueing hints: the cluster events that can make a pod schedulable, by the plugin that rejected it.

use engenho_apimachinery::{label_selector, required_nodes};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;

use crate::class::{Affinity, Class, claims_of};
use crate::cluster::storage::runs_volumes;
use crate::cluster::{NodeId, NodeInfo, declared_features};
use crate::dra::claims;
use crate::framework::Plugin;

/// A cluster event that may requeue unschedulable pods.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A node was added (`before` is `None`) or updated.
    Node {
        /// The old object.
        before: Option<&'a Node>,
        /// The new object.
        now: &'a Node,
    },
    /// A node was deleted.
    NodeLeft,
    /// A pod was assigned to a node.
    PodPlaced(&'a Pod),
    /// An assigned pod was updated.
    PodChanged {
        /// The old object.
        before: &'a Pod,
        /// The new object.
        now: &'a Pod,
    },
    /// An assigned pod was deleted or has terminated.
    PodLeft(&'a Pod),
    /// A PersistentVolumeClaim was added or updated.
    Claim(&'a PersistentVolumeClaim),
    /// A PersistentVolume was added or updated.
    Volume,
    /// A StorageClass was added or updated.
    StorageClass,
    /// A CSINode was added or updated.
    CsiNode,
    /// A CSIDriver or CSIStorageCapacity changed.
    Capacity,
    /// A ResourceClaim was created, or its status or owner changed.
    ResourceClaim(&'a ResourceClaim),
    /// A device became free, or a ResourceSlice or DeviceClass changed.
    Devices,
}

/// The relevant content of an event, computed once for all queued pods.
pub(crate) enum Change<'a> {
    Node {
        before: Option<Box<NodeInfo>>,
        now: Box<NodeInfo>,
        /// Set if the node is new or its declared features changed.
        redeclared: bool,
        /// Set if the node has begun or ceased to run the built-in driver's volumes.
        reoffered: bool,
    },
    NodeLeft,
    PodAdded(Class, &'a Pod),
    /// A pod with PersistentVolumeClaims began to terminate.
    PodTerminating(&'a Pod),
    /// A pod was removed, or its requests changed. The flag is set if a removed pod had PersistentVolumeClaims.
    PodRemoved(Class, bool),
    Relabeled(Class, Class),
    Claim(&'a PersistentVolumeClaim),
    Volume,
    StorageClass,
    CsiNode,
    Capacity,
    ResourceClaim(&'a ResourceClaim),
    Devices,
}

fn row(node: &Node) -> Box<NodeInfo> {
    const NOWHERE: NodeId = 0;
    let mut row = NodeInfo::unknown(NOWHERE, node.metadata.name.as_deref().unwrap_or_default().into());
    row.describe(node);
    Box::new(row)
}

impl<'a> Change<'a> {
    /// Returns `None` if the event changes nothing that a plugin reads.
    pub(crate) fn new(event: Event<'a>) -> Option<Self> {
        Some(match event {
            Event::Node { before, now } => {
                let redeclared = before.map(declared_features) != Some(declared_features(now));
                let reoffered = before.is_some_and(runs_volumes) != runs_volumes(now);
                let (before, now) = (before.map(row), row(now));
                let same = before.as_ref().is_some_and(|before| {
                    before.unschedulable == now.unschedulable
                        && before.allocatable == now.allocatable
                        && before.pods_max == now.pods_max
                        && before.taints == now.taints
                        && before.labels == now.labels
                });
                if same && !redeclared && !reoffered {
                    return None;
                }
                Self::Node {
                    before,
                    now,
                    redeclared,
                    reoffered,
                }
            }
            Event::NodeLeft => Self::NodeLeft,
            Event::PodPlaced(pod) => Self::PodAdded(Class::new(pod), pod),
            Event::PodLeft(pod) => Self::PodRemoved(Class::new(pod), !claims_of(pod).is_empty()),
            Event::PodChanged { before, now: pod } => {
                let (before, now) = (Class::new(before), Class::new(pod));
                if before.labels != now.labels {
                    Self::Relabeled(before, now)
                } else if before.needs != now.needs {
                    Self::PodRemoved(now, false)
                } else if now.leaving && !before.leaving && !claims_of(pod).is_empty() {
                    Self::PodTerminating(pod)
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

    /// Returns whether a pod should be retried because DRA may now provide its extended resources, or no longer must.
    pub(crate) fn may_provide_extended(&self, plugin: Plugin, pod: &Pod) -> bool {
        let is_relevant = match self {
            Self::Devices => true,
            Self::Node { before, now, .. } => before
                .as_ref()
                .is_none_or(|before| before.allocatable != now.allocatable || before.pods_max < now.pods_max),
            _ => false,
        };
        is_relevant && matches!(plugin, Plugin::NodeResourcesFit | Plugin::DynamicResources) && requests_extended(pod)
    }

    /// Returns whether a pod that `plugin` rejected should be retried.
    pub(crate) fn may_help(&self, plugin: Plugin, pod: &Pod) -> bool {
        match self {
            Self::Node { redeclared, .. } if plugin == Plugin::NodeDeclaredFeatures => *redeclared,
            Self::Node { reoffered, .. } if plugin == Plugin::VolumeRestrictions => *reoffered,
            Self::Node { before, now, .. } => node_may_help(plugin, pod, before.as_deref(), now),
            Self::NodeLeft => matches!(plugin, Plugin::PodTopologySpread | Plugin::VolumeRestrictions),
            Self::PodTerminating(other) => plugin == Plugin::VolumeRestrictions && shares_claim(pod, other),
            Self::PodAdded(class, other) => match plugin {
                // The other pod may have been nominated for a different node.
                Plugin::VolumeRestrictions => shares_claim(pod, other),
                Plugin::PodTopologySpread => spreads_with(pod, class),
                Plugin::InterPodAffinity => Class::new(pod)
                    .affinity
                    .is_some_and(|own| own.required.iter().any(|term| is_meant(term, class))),
                _ => false,
            },
            Self::PodRemoved(class, claims) => match plugin {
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
            Self::CsiNode | Self::Capacity => matches!(plugin, Plugin::VolumeBinding | Plugin::NodeVolumeLimits),
            Self::ResourceClaim(claim) => {
                plugin == Plugin::DynamicResources
                    && claim.metadata.namespace == pod.metadata.namespace
                    && claims::names(pod).any(|name| Some(name) == claim.metadata.name.as_deref())
            }
            Self::Devices => plugin == Plugin::DynamicResources,
        }
    }
}

fn node_may_help(plugin: Plugin, pod: &Pod, before: Option<&NodeInfo>, now: &NodeInfo) -> bool {
    let Some(before) = before else {
        // Skip the retry if the plugin would clearly reject the new node too.
        return match plugin {
            Plugin::NodeUnschedulable => !now.unschedulable,
            Plugin::NodeAffinity => matches_affinity(pod, now),
            Plugin::NodeResourcesFit => is_large_enough(pod, now),
            Plugin::TaintToleration => crate::plugins::tolerates_node(pod, now),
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

fn shares_claim(pod: &Pod, other: &Pod) -> bool {
    let own = claims_of(pod);
    pod.metadata.namespace == other.metadata.namespace && claims_of(other).iter().any(|claim| own.contains(claim))
}

fn requests_extended(pod: &Pod) -> bool {
    pod.spec
        .iter()
        .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()))
        .filter_map(|container| container.resources.as_ref()?.requests.as_ref())
        .any(|requests| requests.keys().any(|name| name.contains('/')))
}

fn matches_affinity(pod: &Pod, node: &NodeInfo) -> bool {
    let required = pod.spec.as_ref().map(|spec| required_nodes!(spec)).unwrap_or_default();
    required.matches(&node.name, &node.labels)
}

/// Returns whether the pod would fit if the node were empty.
fn is_large_enough(pod: &Pod, node: &NodeInfo) -> bool {
    let needs = Class::new(pod).needs.requests;
    let has = &node.allocatable;
    needs.cpu <= has.cpu
        && needs.memory <= has.memory
        && needs.storage <= has.storage
        && needs.others.iter().all(|(name, amount)| *amount <= has.of(name))
}

/// Returns whether one of the pod's spread constraints counts `other`. A pod without constraints was rejected by the
/// default ones, so any pod in its namespace may count.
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

/// Returns whether a term may match a pod. Namespace labels are unknown here, so a namespace selector is assumed to
/// match.
fn is_meant(term: &crate::class::Term, class: &Class) -> bool {
    term.may_match(&class.namespace, &class.labels)
}

/// Returns whether either pod has required anti-affinity to the other.
fn kept_apart(pod: &Pod, other: &Class) -> bool {
    let own = Class::new(pod);
    let required_anti =
        |affinity: &Affinity, class: &Class| affinity.required_anti.iter().any(|term| is_meant(term, class));
    own.affinity
        .as_ref()
        .is_some_and(|affinity| required_anti(affinity, other))
        || other
            .affinity
            .as_ref()
            .is_some_and(|affinity| required_anti(affinity, &own))
}

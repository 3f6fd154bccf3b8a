//! The scheduling framework: plugin names, extension points, and the filter and score plugin traits.
//!
//! The extension points are upstream's. In PreFilter or PreScore a plugin examines the pod once and returns a
//! [`Filter`] or a [`Score`], which is then called for each node. A plugin that does not apply to the pod returns
//! neither.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

use k8s_openapi::api::core::v1::Pod;

use crate::class::{ClaimUse, Class, claims_of};
use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::plugins::dynamic_resources::DeviceClaims;

/// Maximum normalized score of a node.
pub(crate) const SCORE_MAX: i64 = 100;

macro_rules! named {
    ($(#[$doc:meta])* $kind:ident { $($name:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind { $(#[doc = $text] $name,)* }

        impl $kind {
            /// All values, in order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name used in the scheduler configuration.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Parses a name used in the scheduler configuration.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.name() == name)
            }
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }

        impl serde::Serialize for $kind {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(self.name())
            }
        }
    };
}

named! {
    /// A built-in plugin. The order is that of the default profile.
    Plugin {
        SchedulingGates = "SchedulingGates",
        PrioritySort = "PrioritySort",
        NodeUnschedulable = "NodeUnschedulable",
        NodeName = "NodeName",
        TaintToleration = "TaintToleration",
        NodeAffinity = "NodeAffinity",
        NodePorts = "NodePorts",
        NodeResourcesFit = "NodeResourcesFit",
        VolumeRestrictions = "VolumeRestrictions",
        NodeVolumeLimits = "NodeVolumeLimits",
        VolumeBinding = "VolumeBinding",
        VolumeZone = "VolumeZone",
        PodTopologySpread = "PodTopologySpread",
        InterPodAffinity = "InterPodAffinity",
        DynamicResources = "DynamicResources",
        DefaultPreemption = "DefaultPreemption",
        NodeResourcesBalancedAllocation = "NodeResourcesBalancedAllocation",
        ImageLocality = "ImageLocality",
        DefaultBinder = "DefaultBinder",
        NodeDeclaredFeatures = "NodeDeclaredFeatures",
        ReplicaSpread = "ReplicaSpread",
    }
}

named! {
    /// An extension point of the scheduling framework.
    ExtensionPoint {
        PreEnqueue = "preEnqueue",
        QueueSort = "queueSort",
        PreFilter = "preFilter",
        Filter = "filter",
        PostFilter = "postFilter",
        PreScore = "preScore",
        Score = "score",
        Reserve = "reserve",
        Permit = "permit",
        PreBind = "preBind",
        Bind = "bind",
        PostBind = "postBind",
    }
}

impl Plugin {
    /// Returns the extension points that the plugin implements.
    pub fn points(self) -> &'static [ExtensionPoint] {
        use ExtensionPoint::{
            Bind, Filter, PostFilter, PreBind, PreEnqueue, PreFilter, PreScore, QueueSort, Reserve, Score,
        };
        match self {
            Self::SchedulingGates => &[PreEnqueue],
            Self::PrioritySort => &[QueueSort],
            Self::NodeUnschedulable | Self::NodeName => &[Filter],
            Self::TaintToleration => &[Filter, PreScore, Score],
            Self::NodeAffinity | Self::NodeResourcesFit | Self::PodTopologySpread | Self::InterPodAffinity => {
                &[PreFilter, Filter, PreScore, Score]
            }
            Self::NodePorts
            | Self::VolumeRestrictions
            | Self::NodeVolumeLimits
            | Self::VolumeZone
            | Self::NodeDeclaredFeatures => &[PreFilter, Filter],
            Self::VolumeBinding => &[PreFilter, Filter, PreScore, Score, Reserve, PreBind],
            Self::DynamicResources => &[PreEnqueue, PreFilter, Filter, PostFilter, Score, Reserve, PreBind],
            Self::DefaultPreemption => &[PostFilter],
            Self::NodeResourcesBalancedAllocation | Self::ImageLocality | Self::ReplicaSpread => &[PreScore, Score],
            Self::DefaultBinder => &[Bind],
        }
    }
}

/// A plugin's rejection of one node or of all nodes (upstream's `Status`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// Set if preemption might make the node feasible.
    pub resolvable: bool,
    /// Human-readable reasons.
    pub reasons: Vec<Cow<'static, str>>,
    /// True if the filter itself failed. That aborts the scheduling attempt, regardless of other nodes.
    pub is_error: bool,
}

impl Rejection {
    /// Creates an `Unschedulable` rejection: preemption might help.
    pub(crate) fn unschedulable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            resolvable: true,
            reasons: vec![reason.into()],
            is_error: false,
        }
    }

    /// Creates an `UnschedulableAndUnresolvable` rejection: preemption cannot help.
    pub(crate) fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            resolvable: false,
            reasons: vec![reason.into()],
            is_error: false,
        }
    }

    /// Creates an `Error` status: the filter failed.
    pub(crate) fn error(message: String) -> Self {
        Self {
            is_error: true,
            ..Self::unresolvable(message)
        }
    }
}

/// The pod being scheduled.
#[derive(Debug)]
pub(crate) struct IncomingPod<'a> {
    /// The Pod object.
    pub pod: &'a Pod,
    /// The pod's equivalence class.
    pub class: Class,
    /// The pod's PersistentVolumeClaims.
    pub claims: Vec<ClaimUse>,
}

impl<'a> IncomingPod<'a> {
    /// Extracts the fields of a pod that plugins read.
    pub(crate) fn new(pod: &'a Pod) -> Self {
        Self {
            pod,
            class: Class::new(pod),
            claims: claims_of(pod),
        }
    }

    /// Returns `namespace/name` of one of the pod's claims.
    pub(crate) fn claim_key(&self, name: &str) -> String {
        format!("{}/{name}", self.class.namespace)
    }
}

/// A pod that is hypothetically added to or removed from a node, for preemption or as a nominated pod.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OtherPod<'a> {
    /// The pod's equivalence class.
    pub class: &'a Class,
    /// The pod's PersistentVolumeClaims, as `namespace/name`.
    pub claims: &'a [std::sync::Arc<str>],
}

/// A filter plugin, prepared for one pod.
pub(crate) trait Filter {
    /// Checks whether the pod fits on a node.
    ///
    /// # Errors
    /// The reasons that the node is infeasible.
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection>;

    /// Returns true if [`Filter::check`] rejects the node whatever pods it has. Filters that commonly reject whole node
    /// pools implement it, because their reasons are then built only if no node fits.
    fn excludes(&self, _node: &NodeInfo) -> bool {
        false
    }

    /// Updates the plugin's state for a pod added to a node (`by` is 1) or removed from it (-1), like upstream's
    /// `AddPod` and `RemovePod`.
    fn changed(&mut self, _cluster: &Cluster, _guest: OtherPod<'_>, _node: &NodeInfo, _by: i64) {}

    /// Clones the plugin's state for a dry run.
    fn copy(&self) -> Box<dyn Filter>;
}

/// Result of a plugin's PreFilter.
#[derive(Default)]
pub(crate) struct PreFilterResult {
    /// The filter to run on each node; `None` skips the plugin.
    pub filter: Option<Box<dyn Filter>>,
    /// If set, only these nodes are candidates.
    pub nodes: Option<BTreeSet<String>>,
    /// The state of DynamicResources, which PostFilter and Reserve read.
    pub device_claims: Option<Rc<DeviceClaims>>,
}

impl PreFilterResult {
    /// Skips the plugin: every node passes.
    pub(crate) fn skip() -> Self {
        Self::default()
    }

    /// Runs `filter` on each node.
    pub(crate) fn filter(filter: impl Filter + 'static) -> Self {
        Self {
            filter: Some(Box::new(filter)),
            ..Self::default()
        }
    }
}

/// A score plugin, prepared for one pod.
pub(crate) trait Score {
    /// Returns a node's raw score.
    fn score(&self, cluster: &Cluster, node: &NodeInfo) -> i64;

    /// Normalizes the scores of all nodes to the range from 0 to [`SCORE_MAX`].
    fn normalize(&self, _nodes: &[NodeId], _scores: &mut [i64]) {}
}

/// Scales scores so that the largest is [`SCORE_MAX`], like upstream's `DefaultNormalizeScore`. With `reverse`, low raw
/// scores are best.
pub(crate) fn scale(scores: &mut [i64], reverse: bool) {
    let most = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        if most == 0 {
            *score = if reverse { SCORE_MAX } else { *score };
            continue;
        }
        let scaled = SCORE_MAX * *score / most;
        *score = if reverse { SCORE_MAX - scaled } else { scaled };
    }
}

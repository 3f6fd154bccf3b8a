//! What a plugin can do, and in which order a decision asks.
//!
//! The extension points are upstream's. A plugin looks at the pod once (PreFilter, PreScore) and gives back a [`Filter`]
//! or a [`Score`] that is asked once a node; one that has nothing to say about the pod gives back none.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

use k8s_openapi::api::core::v1::Pod;

use crate::class::{ClaimUse, Class, claims_of};
use crate::cluster::{Cluster, NodeId, NodeRow};
use crate::plugins::dynamic_resources::DeviceClaims;

/// The best score of a node.
pub const SCORE_MAX: i64 = 100;

macro_rules! named {
    ($(#[$doc:meta])* $kind:ident { $($name:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind { $(#[doc = $text] $name,)* }

        impl $kind {
            /// All of them, in order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Its name in configurations.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// By its name in configurations.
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
    /// A plugin, in the order in which a profile has them by default.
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
    }
}

named! {
    /// Where plugins take part in a decision.
    Point {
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
    /// Where a plugin takes part.
    pub fn points(self) -> &'static [Point] {
        use Point::{Bind, Filter, PostFilter, PreBind, PreEnqueue, PreFilter, PreScore, QueueSort, Reserve, Score};
        match self {
            Self::SchedulingGates => &[PreEnqueue],
            Self::PrioritySort => &[QueueSort],
            Self::NodeUnschedulable | Self::NodeName => &[Filter],
            Self::TaintToleration => &[Filter, PreScore, Score],
            Self::NodeAffinity | Self::NodeResourcesFit | Self::PodTopologySpread | Self::InterPodAffinity => {
                &[PreFilter, Filter, PreScore, Score]
            }
            Self::NodePorts | Self::VolumeRestrictions | Self::NodeVolumeLimits | Self::VolumeZone => {
                &[PreFilter, Filter]
            }
            Self::VolumeBinding => &[PreFilter, Filter, Reserve, PreBind],
            Self::DynamicResources => &[PreEnqueue, PreFilter, Filter, PostFilter, Reserve, PreBind],
            Self::DefaultPreemption => &[PostFilter],
            Self::NodeResourcesBalancedAllocation | Self::ImageLocality => &[PreScore, Score],
            Self::DefaultBinder => &[Bind],
        }
    }
}

/// Why a node, or every node, will not do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// Whether it might do without some of its pods.
    pub resolvable: bool,
    /// As a user reads them.
    pub reasons: Vec<Cow<'static, str>>,
    /// True if the filter itself failed. That aborts the scheduling attempt, whatever other nodes would say.
    pub is_error: bool,
}

impl Rejection {
    /// Preempting pods might help.
    pub fn for_now(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            resolvable: true,
            reasons: vec![reason.into()],
            is_error: false,
        }
    }

    /// Preempting pods cannot help.
    pub fn for_good(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            resolvable: false,
            reasons: vec![reason.into()],
            is_error: false,
        }
    }

    /// The filter failed.
    pub fn error(message: String) -> Self {
        Self {
            is_error: true,
            ..Self::for_good(message)
        }
    }
}

/// The pod that a node is sought for.
#[derive(Debug)]
pub struct Incoming<'a> {
    /// Its object.
    pub pod: &'a Pod,
    /// What other pods see of it.
    pub class: Class,
    /// Its claims.
    pub claims: Vec<ClaimUse>,
}

impl<'a> Incoming<'a> {
    /// Reads what decisions ask of a pod.
    pub fn new(pod: &'a Pod) -> Self {
        Self {
            pod,
            class: Class::new(pod),
            claims: claims_of(pod),
        }
    }

    /// The key of one of its claims: `namespace/name`.
    pub fn claim_key(&self, name: &str) -> String {
        format!("{}/{name}", self.class.namespace)
    }
}

/// Another pod that, in thought, comes to a node or leaves it.
#[derive(Debug, Clone, Copy)]
pub struct Guest<'a> {
    /// What it is like.
    pub class: &'a Class,
    /// Its claims: `namespace/name`.
    pub claims: &'a [std::sync::Arc<str>],
}

/// Says which nodes will do for one pod.
pub trait Filter {
    /// Whether a node will do.
    ///
    /// # Errors
    /// It will not, and why.
    fn check(&self, cluster: &Cluster, node: &NodeRow) -> Result<(), Rejection>;

    /// Takes into account that another pod comes to a node (`by` is 1) or leaves it (-1).
    fn changed(&mut self, _cluster: &Cluster, _guest: Guest<'_>, _node: &NodeRow, _by: i64) {}

    /// A copy that can be changed alone.
    fn copy(&self) -> Box<dyn Filter>;
}

/// What a plugin has to say before nodes are looked at.
#[derive(Default)]
pub struct Prepared {
    /// What asks each node; none if every node will do.
    pub filter: Option<Box<dyn Filter>>,
    /// The only nodes that can do.
    pub nodes: Option<BTreeSet<String>>,
    /// The state of DynamicResources, which PostFilter and Reserve read.
    pub device_claims: Option<Rc<DeviceClaims>>,
}

impl Prepared {
    /// Every node will do.
    pub fn skip() -> Self {
        Self::default()
    }

    /// Each node is asked.
    pub fn filter(filter: impl Filter + 'static) -> Self {
        Self {
            filter: Some(Box::new(filter)),
            ..Self::default()
        }
    }
}

/// Says how good nodes are for one pod.
pub trait Score {
    /// How good a node is, in the plugin's own measure.
    fn score(&self, cluster: &Cluster, node: &NodeRow) -> i64;

    /// Brings the scores of all nodes between 0 and [`SCORE_MAX`].
    fn normalize(&self, _nodes: &[NodeId], _scores: &mut [i64]) {}
}

/// Scales scores to at most [`SCORE_MAX`] by the largest; the other way round if little is good.
pub fn scale(scores: &mut [i64], little_is_good: bool) {
    let most = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        if most == 0 {
            *score = if little_is_good { SCORE_MAX } else { *score };
            continue;
        }
        let scaled = SCORE_MAX * *score / most;
        *score = if little_is_good { SCORE_MAX - scaled } else { scaled };
    }
}

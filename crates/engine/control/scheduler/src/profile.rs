//! Scheduling profiles: the plugins and plugin arguments for one `schedulerName`.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::selector::RequiredNodes;
use k8s_openapi::api::core::v1::{PreferredSchedulingTerm, TopologySpreadConstraint};

use crate::framework::{ExtensionPoint, Plugin, SCORE_MAX};

/// The `schedulerName` of pods that specify none.
pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// Scoring strategy of NodeResourcesFit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Strategy {
    /// Prefers emptier nodes.
    LeastAllocated,
    /// Prefers fuller nodes.
    MostAllocated,
    /// Scores by a piecewise linear function, given as points of utilization percent and score up to 100.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

/// Plugin arguments (`pluginConfig`).
#[derive(Debug, Clone, PartialEq)]
pub struct Args {
    /// NodeAffinity: required terms of `addedAffinity`.
    pub added_affinity: RequiredNodes,
    /// NodeAffinity: preferred terms of `addedAffinity`.
    pub added_preferences: Vec<PreferredSchedulingTerm>,
    /// NodeResourcesFit: `ignoredResources`.
    pub ignored_resources: BTreeSet<String>,
    /// NodeResourcesFit: `ignoredResourceGroups`.
    pub ignored_groups: BTreeSet<String>,
    /// NodeResourcesFit: scored resources with their weights.
    pub fit_resources: Vec<(String, i64)>,
    /// NodeResourcesFit: scoring strategy.
    pub strategy: Strategy,
    /// NodeResourcesBalancedAllocation: the resources to balance.
    pub balanced_resources: Vec<(String, i64)>,
    /// PodTopologySpread: `defaultConstraints`, for pods that have none.
    pub spread_constraints: Vec<TopologySpreadConstraint>,
    /// PodTopologySpread: set if `defaultingType` is `System`.
    pub spread_is_default: bool,
    /// InterPodAffinity: `hardPodAffinityWeight`.
    pub hard_affinity_weight: i64,
    /// InterPodAffinity: `ignorePreferredTermsOfExistingPods`.
    pub ignores_preferences_of_others: bool,
    /// DefaultPreemption: `minCandidateNodesPercentage`.
    pub candidates_percent: usize,
    /// DefaultPreemption: `minCandidateNodesAbsolute`.
    pub candidates_min: usize,
    /// VolumeBinding: `bindTimeoutSeconds`.
    pub bind_timeout_seconds: u64,
    /// VolumeBinding: `shape`, as points of utilization percent and score up to 100.
    pub storage_shape: Vec<(i64, i64)>,
    /// DynamicResources: `filterTimeout`, which sets the budget of the search for devices.
    pub filter_timeout_ms: u64,
    /// DynamicResources: `bindingTimeout`, the longest wait for the binding conditions of devices.
    pub binding_timeout_ms: u64,
}

/// Builds a system default spread constraint.
fn spread(topology: &str, skew_max: i32) -> TopologySpreadConstraint {
    TopologySpreadConstraint {
        max_skew: skew_max,
        topology_key: topology.to_owned(),
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        ..TopologySpreadConstraint::default()
    }
}

impl Default for Args {
    fn default() -> Self {
        let common = || vec![("cpu".to_owned(), 1), ("memory".to_owned(), 1)];
        Self {
            added_affinity: RequiredNodes::default(),
            added_preferences: Vec::new(),
            ignored_resources: BTreeSet::new(),
            ignored_groups: BTreeSet::new(),
            fit_resources: common(),
            strategy: Strategy::LeastAllocated,
            balanced_resources: common(),
            spread_constraints: vec![
                spread("kubernetes.io/hostname", 3),
                spread("topology.kubernetes.io/zone", 5),
            ],
            spread_is_default: true,
            hard_affinity_weight: 1,
            ignores_preferences_of_others: false,
            candidates_percent: 10,
            candidates_min: 100,
            bind_timeout_seconds: 600,
            storage_shape: vec![(0, SCORE_MAX), (100, 0)],
            filter_timeout_ms: 10_000,
            binding_timeout_ms: 600_000,
        }
    }
}

/// The ordered plugins of each extension point, with their score weights.
pub(crate) type Points = BTreeMap<ExtensionPoint, Vec<(Plugin, i64)>>;

/// A scheduling profile.
#[derive(Debug, Clone, PartialEq)]
pub struct Profile {
    /// The `schedulerName` that selects this profile.
    pub name: String,
    /// `percentageOfNodesToScore`; `None` adapts it to the cluster's size.
    pub nodes_percent: Option<usize>,
    /// The enabled plugins.
    pub points: Points,
    /// Score weight of DynamicResources, or `None` if disabled. It is not in `points`, because it applies only from
    /// Kubernetes 1.36 on.
    pub device_score_weight: Option<i64>,
    /// Plugin arguments.
    pub args: Args,
}

impl Default for Profile {
    fn default() -> Self {
        let mut points = Points::new();
        for plugin in Plugin::ALL {
            for point in plugin.points() {
                points
                    .entry(*point)
                    .or_default()
                    .push((*plugin, default_weight(*plugin)));
            }
        }
        Self {
            name: DEFAULT_SCHEDULER.to_owned(),
            nodes_percent: None,
            device_score_weight: take_device_score(&mut points),
            points,
            args: Args::default(),
        }
    }
}

impl Profile {
    /// Returns the plugins enabled at an extension point.
    pub fn at(&self, point: ExtensionPoint) -> &[(Plugin, i64)] {
        self.points.get(&point).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns whether a plugin is enabled at an extension point.
    pub fn has(&self, point: ExtensionPoint, plugin: Plugin) -> bool {
        self.at(point).iter().any(|(other, _)| *other == plugin)
    }
}

/// Removes DynamicResources from the score plugins, and returns its weight.
pub(crate) fn take_device_score(points: &mut Points) -> Option<i64> {
    let scores = points.get_mut(&ExtensionPoint::Score)?;
    let at = scores
        .iter()
        .position(|(plugin, _)| *plugin == Plugin::DynamicResources)?;
    Some(scores.remove(at).1)
}

/// Returns a plugin's default score weight.
pub(crate) fn default_weight(plugin: Plugin) -> i64 {
    match plugin {
        Plugin::TaintToleration => 3,
        Plugin::NodeAffinity | Plugin::PodTopologySpread | Plugin::InterPodAffinity | Plugin::DynamicResources => 2,
        // More than the plugins for resources, images and default spreading together.
        Plugin::ReplicaSpread => 6,
        _ => 1,
    }
}

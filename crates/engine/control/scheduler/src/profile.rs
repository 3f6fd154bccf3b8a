//! A profile: which plugins decide for the pods of one `schedulerName`, and with which settings.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::selector::RequiredNodes;
use k8s_openapi::api::core::v1::{PreferredSchedulingTerm, TopologySpreadConstraint};

use crate::framework::{Plugin, Point};

/// The profile that pods get that name no other.
pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// How the room that is left on nodes counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Strategy {
    /// Emptier nodes are better.
    LeastAllocated,
    /// Fuller nodes are better.
    MostAllocated,
    /// By a line through points: percent in use, and a score up to 100.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

/// The settings of plugins.
#[derive(Debug, Clone, PartialEq)]
pub struct Args {
    /// NodeAffinity: what every pod requires besides.
    pub added_affinity: RequiredNodes,
    /// NodeAffinity: what every pod prefers besides.
    pub added_preferences: Vec<PreferredSchedulingTerm>,
    /// NodeResourcesFit: extended resources that need no room.
    pub ignored_resources: BTreeSet<String>,
    /// NodeResourcesFit: the same for all of a group.
    pub ignored_groups: BTreeSet<String>,
    /// NodeResourcesFit: resources that count, with weights.
    pub fit_resources: Vec<(String, i64)>,
    /// NodeResourcesFit: how they count.
    pub strategy: Strategy,
    /// NodeResourcesBalancedAllocation: resources that should be used evenly.
    pub balanced_resources: Vec<(String, i64)>,
    /// PodTopologySpread: constraints for pods that have none.
    pub spread_constraints: Vec<TopologySpreadConstraint>,
    /// PodTopologySpread: whether those are the built-in ones.
    pub spread_is_default: bool,
    /// InterPodAffinity: how much a running pod's required affinity draws.
    pub hard_affinity_weight: i64,
    /// InterPodAffinity: whether pods without preferences ignore those of others.
    pub ignores_preferences_of_others: bool,
    /// DefaultPreemption: how many nodes are tried, in percent of those that might help.
    pub candidates_percent: usize,
    /// DefaultPreemption: how many nodes are tried at least.
    pub candidates_min: usize,
    /// VolumeBinding: how long to wait for volumes.
    pub bind_timeout_seconds: u64,
    /// DynamicResources: `filterTimeout`, which sets the budget of the search for devices.
    pub filter_timeout_ms: u64,
}

/// A built-in constraint: pods should spread over the values of a label.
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
            filter_timeout_ms: 10_000,
        }
    }
}

/// Plugins by where they take part, in order, with the weights of their scores.
pub type Points = BTreeMap<Point, Vec<(Plugin, i64)>>;

/// Which plugins decide, and how.
#[derive(Debug, Clone, PartialEq)]
pub struct Profile {
    /// The `schedulerName` of its pods.
    pub name: String,
    /// How many nodes are enough to choose from, in percent; none: fewer the more nodes there are.
    pub nodes_percent: Option<usize>,
    /// Its plugins.
    pub points: Points,
    /// Their settings.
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
            points,
            args: Args::default(),
        }
    }
}

impl Profile {
    /// The plugins that take part somewhere.
    pub fn at(&self, point: Point) -> &[(Plugin, i64)] {
        self.points.get(&point).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether a plugin takes part somewhere.
    pub fn has(&self, point: Point, plugin: Plugin) -> bool {
        self.at(point).iter().any(|(other, _)| *other == plugin)
    }
}

/// What a plugin's scores count by default.
pub fn default_weight(plugin: Plugin) -> i64 {
    match plugin {
        Plugin::TaintToleration => 3,
        Plugin::NodeAffinity | Plugin::PodTopologySpread | Plugin::InterPodAffinity => 2,
        _ => 1,
    }
}

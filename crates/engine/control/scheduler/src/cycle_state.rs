//! Per-pod cycle state: runs PreFilter once, then the filter plugins on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use crate::class::Class;
use crate::cluster::{Cluster, NodeInfo, NominatedPod};
use crate::framework::{ExtensionPoint, Filter, IncomingPod, OtherPod, Plugin, Rejection};
use crate::plugins::{self, dynamic_resources::DeviceClaims};
use crate::profile::Profile;

/// A PreFilter rejection, which applies to all nodes.
pub(crate) struct PreFilterFailure {
    /// The plugins that rejected the pod.
    pub plugins: BTreeSet<Plugin>,
    /// The reasons.
    pub rejection: Rejection,
    /// The plugins whose PreFilter had run by then.
    pub ran: BTreeSet<Plugin>,
}

/// The PreFilter results for one pod.
pub(crate) struct CycleState {
    filters: Vec<(Plugin, Box<dyn Filter>)>,
    /// If set, only these nodes are candidates.
    pub nodes: Option<BTreeSet<String>>,
    /// The plugins that restricted `nodes`.
    pub narrowed_by: BTreeSet<Plugin>,
    /// The state of DynamicResources, if the pod has ResourceClaims.
    pub device_claims: Option<Rc<DeviceClaims>>,
    priority: i32,
    uid: String,
}

/// Formats plugin names as a sorted Go slice: `[A B]`.
pub(crate) fn listed(plugins: &BTreeSet<Plugin>) -> String {
    let mut names: Vec<_> = plugins.iter().map(|plugin| plugin.name()).collect();
    names.sort_unstable();
    format!("[{}]", names.join(" "))
}

impl CycleState {
    /// Runs the PreFilter plugins.
    ///
    /// # Errors
    /// The pod fits on no node.
    pub(crate) fn new(cluster: &Cluster, profile: &Profile, pod: &IncomingPod<'_>) -> Result<Self, PreFilterFailure> {
        let mut state = Self {
            filters: Vec::new(),
            nodes: None,
            narrowed_by: BTreeSet::new(),
            device_claims: None,
            priority: pod.class.priority,
            uid: pod.pod.metadata.uid.clone().unwrap_or_default(),
        };
        let mut ran: BTreeMap<Plugin, Option<Box<dyn Filter>>> = BTreeMap::new();
        let refused = |plugins: BTreeSet<Plugin>, rejection, ran: &BTreeMap<Plugin, _>| PreFilterFailure {
            ran: ran.keys().chain(&plugins).copied().collect(),
            plugins,
            rejection,
        };
        for (plugin, _) in profile.at(ExtensionPoint::PreFilter) {
            let prepared = match plugins::pre_filter(*plugin, cluster, pod, &profile.args) {
                Ok(prepared) => prepared,
                Err(rejection) => return Err(refused([*plugin].into(), rejection, &ran)),
            };
            ran.insert(*plugin, prepared.filter);
            state.device_claims = state.device_claims.or(prepared.device_claims);
            let Some(nodes) = prepared.nodes else {
                continue;
            };
            state.narrowed_by.insert(*plugin);
            let nodes: BTreeSet<String> = match state.nodes.take() {
                Some(before) => before.intersection(&nodes).cloned().collect(),
                None => nodes,
            };
            if nodes.is_empty() {
                let several = if state.narrowed_by.len() == 1 {
                    format!("node(s) didn't satisfy plugin {plugin}")
                } else {
                    let plugins = listed(&state.narrowed_by);
                    format!("node(s) didn't satisfy plugin(s) {plugins} simultaneously")
                };
                return Err(refused(state.narrowed_by, Rejection::unresolvable(several), &ran));
            }
            state.nodes = Some(nodes);
        }
        for (plugin, _) in profile.at(ExtensionPoint::Filter) {
            let filter = match ran.remove(plugin) {
                Some(filter) => filter,
                None => match plugins::pre_filter(*plugin, cluster, pod, &profile.args) {
                    Ok(prepared) => {
                        state.device_claims = state.device_claims.or(prepared.device_claims);
                        prepared.filter
                    }
                    Err(rejection) => return Err(refused([*plugin].into(), rejection, &ran)),
                },
            };
            state.filters.extend(filter.map(|filter| (*plugin, filter)));
        }
        Ok(state)
    }

    /// Runs the filters on a node, both with and without its nominated pods of equal or higher priority.
    ///
    /// # Errors
    /// The first plugin that rejects the node, with its reasons.
    pub(crate) fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), (Plugin, Rejection)> {
        let nominees = cluster.nominees(&node.name);
        let counts = |nominee: &&NominatedPod| nominee.class.priority >= self.priority && nominee.uid != self.uid;
        if nominees.iter().any(|nominee| counts(&nominee)) {
            let mut trial = DryRun::new(self, node);
            for nominee in nominees.iter().filter(counts) {
                trial.change(cluster, &nominee.class, &nominee.claims, 1);
            }
            trial.check_alone(cluster)?;
        }
        check_all(&self.filters, cluster, node)
    }

    /// Returns whether a filter [excludes](Filter::excludes) the node.
    pub(crate) fn excludes(&self, node: &NodeInfo) -> bool {
        self.filters.iter().any(|(_, filter)| filter.excludes(node))
    }
}

fn check_all(
    filters: &[(Plugin, Box<dyn Filter>)],
    cluster: &Cluster,
    node: &NodeInfo,
) -> Result<(), (Plugin, Rejection)> {
    for (plugin, filter) in filters {
        filter.check(cluster, node).map_err(|rejection| (*plugin, rejection))?;
    }
    Ok(())
}

/// A copy of a node and the cycle state, for simulating added or removed pods.
pub(crate) struct DryRun {
    state: CycleState,
    /// The simulated node.
    pub node: NodeInfo,
}

impl DryRun {
    /// Copies a node and the cycle state.
    pub(crate) fn new(state: &CycleState, node: &NodeInfo) -> Self {
        let copy = |(plugin, filter): &(Plugin, Box<dyn Filter>)| (*plugin, filter.copy());
        Self {
            state: CycleState {
                filters: state.filters.iter().map(copy).collect(),
                nodes: None,
                narrowed_by: BTreeSet::new(),
                device_claims: None,
                priority: state.priority,
                uid: state.uid.clone(),
            },
            node: node.clone(),
        }
    }

    /// Adds a pod (`by` is 1) or removes it (-1).
    pub(crate) fn change(&mut self, cluster: &Cluster, class: &Class, claims: &[Arc<str>], by: i64) {
        if by > 0 {
            self.node.add(class);
        } else {
            self.node.remove(class);
        }
        for (_, filter) in &mut self.state.filters {
            filter.changed(cluster, OtherPod { class, claims }, &self.node, by);
        }
    }

    /// Runs the filters on the simulated node, like [`CycleState::check`].
    ///
    /// # Errors
    /// The node is infeasible.
    pub(crate) fn check(&self, cluster: &Cluster) -> Result<(), (Plugin, Rejection)> {
        self.state.check(cluster, &self.node)
    }

    fn check_alone(&self, cluster: &Cluster) -> Result<(), (Plugin, Rejection)> {
        check_all(&self.state.filters, cluster, &self.node)
    }
}

//! The filters of one decision, and what they say of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use crate::class::Class;
use crate::cluster::{Cluster, NodeRow, Nominee};
use crate::framework::{Filter, Guest, Incoming, Plugin, Point, Rejection};
use crate::plugins::{self, dynamic_resources::DeviceClaims};
use crate::profile::Profile;

/// Every node was refused at once.
pub struct Refused {
    /// The plugins that did.
    pub plugins: BTreeSet<Plugin>,
    /// Why.
    pub rejection: Rejection,
    /// The plugins that had looked at the pod by then.
    pub looked: BTreeSet<Plugin>,
}

/// What the plugins had to say about a pod before nodes are looked at.
pub struct Search {
    filters: Vec<(Plugin, Box<dyn Filter>)>,
    /// The only nodes that can do.
    pub nodes: Option<BTreeSet<String>>,
    /// The plugins that said so.
    pub narrowed_by: BTreeSet<Plugin>,
    /// The state of DynamicResources, if the pod has ResourceClaims.
    pub device_claims: Option<Rc<DeviceClaims>>,
    priority: i32,
    uid: String,
}

/// Writes plugins as upstream writes lists of names.
pub fn listed(plugins: &BTreeSet<Plugin>) -> String {
    let mut names: Vec<_> = plugins.iter().map(|plugin| plugin.name()).collect();
    names.sort_unstable();
    format!("[{}]", names.join(" "))
}

impl Search {
    /// Lets each plugin look at the pod.
    ///
    /// # Errors
    /// No node will do.
    pub fn new(cluster: &Cluster, profile: &Profile, pod: &Incoming<'_>) -> Result<Self, Refused> {
        let mut search = Self {
            filters: Vec::new(),
            nodes: None,
            narrowed_by: BTreeSet::new(),
            device_claims: None,
            priority: pod.class.priority,
            uid: pod.pod.metadata.uid.clone().unwrap_or_default(),
        };
        let mut looked: BTreeMap<Plugin, Option<Box<dyn Filter>>> = BTreeMap::new();
        let refused = |plugins: BTreeSet<Plugin>, rejection, looked: &BTreeMap<Plugin, _>| Refused {
            looked: looked.keys().chain(&plugins).copied().collect(),
            plugins,
            rejection,
        };
        for (plugin, _) in profile.at(Point::PreFilter) {
            let prepared = match plugins::prepare(*plugin, cluster, pod, &profile.args) {
                Ok(prepared) => prepared,
                Err(rejection) => return Err(refused([*plugin].into(), rejection, &looked)),
            };
            looked.insert(*plugin, prepared.filter);
            search.device_claims = search.device_claims.or(prepared.device_claims);
            let Some(nodes) = prepared.nodes else {
                continue;
            };
            search.narrowed_by.insert(*plugin);
            let nodes: BTreeSet<String> = match search.nodes.take() {
                Some(before) => before.intersection(&nodes).cloned().collect(),
                None => nodes,
            };
            if nodes.is_empty() {
                let several = if search.narrowed_by.len() == 1 {
                    format!("node(s) didn't satisfy plugin {plugin}")
                } else {
                    let plugins = listed(&search.narrowed_by);
                    format!("node(s) didn't satisfy plugin(s) {plugins} simultaneously")
                };
                return Err(refused(search.narrowed_by, Rejection::for_good(several), &looked));
            }
            search.nodes = Some(nodes);
        }
        for (plugin, _) in profile.at(Point::Filter) {
            let filter = match looked.remove(plugin) {
                Some(filter) => filter,
                None => match plugins::prepare(*plugin, cluster, pod, &profile.args) {
                    Ok(prepared) => {
                        search.device_claims = search.device_claims.or(prepared.device_claims);
                        prepared.filter
                    }
                    Err(rejection) => return Err(refused([*plugin].into(), rejection, &looked)),
                },
            };
            search.filters.extend(filter.map(|filter| (*plugin, filter)));
        }
        Ok(search)
    }

    /// Whether a node will do: with the pods that wait for room there and matter as much, and without them.
    ///
    /// # Errors
    /// It will not; the first plugin that says so, and why.
    pub fn check(&self, cluster: &Cluster, node: &NodeRow) -> Result<(), (Plugin, Rejection)> {
        let nominees = cluster.nominees(&node.name);
        let counts = |nominee: &&Nominee| nominee.class.priority >= self.priority && nominee.uid != self.uid;
        if nominees.iter().any(|nominee| counts(&nominee)) {
            let mut trial = Trial::new(self, node);
            for nominee in nominees.iter().filter(counts) {
                trial.change(cluster, &nominee.class, &nominee.claims, 1);
            }
            trial.check_alone(cluster)?;
        }
        check_all(&self.filters, cluster, node)
    }
}

fn check_all(
    filters: &[(Plugin, Box<dyn Filter>)],
    cluster: &Cluster,
    node: &NodeRow,
) -> Result<(), (Plugin, Rejection)> {
    for (plugin, filter) in filters {
        filter.check(cluster, node).map_err(|rejection| (*plugin, rejection))?;
    }
    Ok(())
}

/// A node as it would be with more or fewer pods.
pub struct Trial {
    search: Search,
    /// The node.
    pub node: NodeRow,
}

impl Trial {
    /// A node as it is.
    pub fn new(search: &Search, node: &NodeRow) -> Self {
        let copy = |(plugin, filter): &(Plugin, Box<dyn Filter>)| (*plugin, filter.copy());
        Self {
            search: Search {
                filters: search.filters.iter().map(copy).collect(),
                nodes: None,
                narrowed_by: BTreeSet::new(),
                device_claims: None,
                priority: search.priority,
                uid: search.uid.clone(),
            },
            node: node.clone(),
        }
    }

    /// Lets a pod come (`by` is 1) or leave (-1).
    pub fn change(&mut self, cluster: &Cluster, class: &Class, claims: &[Arc<str>], by: i64) {
        if by > 0 {
            self.node.add(class);
        } else {
            self.node.remove(class);
        }
        for (_, filter) in &mut self.search.filters {
            filter.changed(cluster, Guest { class, claims }, &self.node, by);
        }
    }

    /// Whether the node would do, as [`Search::check`].
    ///
    /// # Errors
    /// It would not.
    pub fn check(&self, cluster: &Cluster) -> Result<(), (Plugin, Rejection)> {
        self.search.check(cluster, &self.node)
    }

    fn check_alone(&self, cluster: &Cluster) -> Result<(), (Plugin, Rejection)> {
        check_all(&self.search.filters, cluster, &self.node)
    }
}

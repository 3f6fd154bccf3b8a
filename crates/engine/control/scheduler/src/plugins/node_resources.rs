//! NodeResourcesFit filter and score plugin, and the NodeResourcesBalancedAllocation score plugin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_features::KubernetesVersion;

use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::dra::Allocator;
use crate::dra::extended::{self, Backed};
use crate::framework::{Filter, IncomingPod, PreFilterResult, Rejection, SCORE_MAX, Score};
use crate::profile::{Args, Strategy};
use crate::resources::Resources;

#[derive(Clone)]
struct Fit {
    needs: Resources,
    /// Resources that DynamicResources checks on nodes without a device plugin for them.
    backed: Backed,
}

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> PreFilterResult {
    let mut needs = pod.class.needs.requests.clone();
    let ignored = |name: &str| args.ignored_resources.contains(name) || is_of_group(name, &args.ignored_groups);
    needs
        .others
        .retain(|name, amount| *amount != 0 && !(is_extended(name) && ignored(name)));
    let backed = extended::backed(cluster, &needs);
    PreFilterResult::filter(Fit { needs, backed })
}

/// Returns whether a resource is an extended resource.
fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

fn is_of_group(name: &str, groups: &BTreeSet<String>) -> bool {
    name.split_once('/').is_some_and(|(group, _)| groups.contains(group))
}

impl Filter for Fit {
    fn check(&self, _cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        let (needs, has, taken) = (&self.needs, &node.allocatable, &node.requested);
        let fits = |needed: i64, has: i64, taken: i64| needed <= 0 || needed <= has.saturating_sub(taken);
        let full = node.pod_count + 1 > node.pods_max;
        if !full
            && fits(needs.cpu, has.cpu, taken.cpu)
            && fits(needs.memory, has.memory, taken.memory)
            && fits(needs.storage, has.storage, taken.storage)
            && needs.others.is_empty()
        {
            return Ok(());
        }
        let mut rejection = Rejection {
            resolvable: true,
            is_error: false,
            reasons: if full { vec!["Too many pods".into()] } else { Vec::new() },
        };
        let common = [
            (needs.cpu, has.cpu, taken.cpu, "Insufficient cpu"),
            (needs.memory, has.memory, taken.memory, "Insufficient memory"),
            (
                needs.storage,
                has.storage,
                taken.storage,
                "Insufficient ephemeral-storage",
            ),
        ];
        for (needed, has, taken, reason) in common {
            if !fits(needed, has, taken) {
                rejection.reasons.push(reason.into());
                // Preemption cannot help if the request exceeds the node's allocatable.
                rejection.resolvable &= needed <= has;
            }
        }
        for (name, needed) in &needs.others {
            let has = has.of(name);
            if has <= 0 && self.backed.contains_key(name) {
                continue;
            }
            if !fits(*needed, has, taken.of(name)) {
                rejection.reasons.push(format!("Insufficient {name}").into());
                rejection.resolvable &= *needed <= has;
            }
        }
        if rejection.reasons.is_empty() {
            return Ok(());
        }
        Err(rejection)
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(self.clone())
    }
}

enum ResourceName {
    Cpu,
    Memory,
    Storage,
    Other(String),
}

/// A resource that contributes to a score, with its weight and the pod's request.
struct ScoredResource {
    which: ResourceName,
    weight: i64,
    needed: i64,
    /// Total and allocated DRA devices, for the nodes on which they provide the resource.
    devices: BTreeMap<NodeId, (i64, i64)>,
}

impl ScoredResource {
    fn new(name: &str, weight: i64, needed: i64) -> Self {
        let which = match name {
            "cpu" => ResourceName::Cpu,
            "memory" => ResourceName::Memory,
            "ephemeral-storage" => ResourceName::Storage,
            other => ResourceName::Other(other.to_owned()),
        };
        Self {
            which,
            weight,
            needed,
            devices: BTreeMap::new(),
        }
    }

    /// Counts the nodes' devices if the pod requests the resource and a DeviceClass provides it.
    fn with_devices(mut self, cluster: &Cluster, pod: &IncomingPod<'_>, nodes: &[NodeId], args: &Args) -> Self {
        let class = match &self.which {
            ResourceName::Other(name) if self.needed > 0 => cluster.device_class_of(name),
            _ => None,
        };
        let allocator = class.and_then(|class| {
            let claim = extended::placeholder(pod.pod, vec![extended::request(String::new(), class, 1)]);
            Allocator::new(cluster, vec![Arc::new(claim)], args.filter_timeout_ms).ok()
        });
        if let Some(allocator) = allocator {
            let count = |id: &NodeId| Some((*id, allocator.count_devices(&cluster.devices, cluster.node(*id)?).ok()?));
            self.devices = nodes.iter().filter_map(count).collect();
        }
        self
    }

    /// Returns a node's allocatable and its requested total including the pod, or `None` if the resource is not scored
    /// there.
    fn on(&self, node: &NodeInfo, scored: bool) -> Option<(i64, i64)> {
        let (has, taken) = match &self.which {
            ResourceName::Cpu => (
                node.allocatable.cpu,
                if scored { node.cpu_scored } else { node.requested.cpu },
            ),
            ResourceName::Memory => {
                let taken = if scored {
                    node.memory_scored
                } else {
                    node.requested.memory
                };
                (node.allocatable.memory, taken)
            }
            ResourceName::Storage => (node.allocatable.storage, node.requested.storage),
            ResourceName::Other(_) if self.needed == 0 => return None,
            ResourceName::Other(name) if node.allocatable.of(name) <= 0 => *self.devices.get(&node.id)?,
            ResourceName::Other(name) => (node.allocatable.of(name), node.requested.of(name)),
        };
        (has > 0).then(|| (has, taken.saturating_add(self.needed)))
    }
}

/// Scores nodes by their allocation, according to the scoring strategy.
struct AllocationScore {
    resources: Vec<ScoredResource>,
    strategy: Strategy,
}

pub(crate) fn pre_score(cluster: &Cluster, pod: &IncomingPod<'_>, nodes: &[NodeId], args: &Args) -> Box<dyn Score> {
    let needs = &pod.class.needs;
    let counted = |(name, weight): &(String, i64)| {
        let needed = match name.as_str() {
            "cpu" => needs.cpu_scored,
            "memory" => needs.memory_scored,
            _ => needs.requests.of(name),
        };
        ScoredResource::new(name, *weight, needed).with_devices(cluster, pod, nodes, args)
    };
    Box::new(AllocationScore {
        resources: args.fit_resources.iter().map(counted).collect(),
        strategy: args.strategy.clone(),
    })
}

/// Evaluates a piecewise linear function, which is constant before the first point and after the last.
pub(super) fn interpolate(points: &[(i64, i64)], at: i64) -> i64 {
    match points.iter().position(|(x, _)| at <= *x) {
        Some(0) => points[0].1,
        None => points.last().map_or(0, |(_, y)| *y),
        Some(next) => {
            let ((x0, y0), (x1, y1)) = (points[next - 1], points[next]);
            y0 + (y1 - y0) * (at - x0) / (x1 - x0).max(1)
        }
    }
}

impl Score for AllocationScore {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for resource in &self.resources {
            let Some((has, taken)) = resource.on(node, true) else {
                continue;
            };
            let score = match &self.strategy {
                Strategy::LeastAllocated if taken > has => 0,
                Strategy::LeastAllocated => (has - taken) * SCORE_MAX / has,
                Strategy::MostAllocated => taken.min(has) * SCORE_MAX / has,
                Strategy::RequestedToCapacityRatio(shape) => {
                    let score = interpolate(shape, if taken > has { 100 } else { taken * 100 / has });
                    if score <= 0 {
                        continue;
                    }
                    score
                }
            };
            sum += score * resource.weight;
            weights += resource.weight;
        }
        match &self.strategy {
            _ if weights == 0 => 0,
            Strategy::RequestedToCapacityRatio(_) => (sum as f64 / weights as f64).round() as i64,
            _ => sum / weights,
        }
    }
}

/// Scores nodes by how evenly their resources would be allocated.
struct Balance(Vec<ScoredResource>);

pub(crate) fn balance(
    cluster: &Cluster,
    pod: &IncomingPod<'_>,
    nodes: &[NodeId],
    args: &Args,
) -> Option<Box<dyn Score>> {
    let counted = |(name, weight): &(String, i64)| {
        ScoredResource::new(name, *weight, pod.class.needs.requests.of(name)).with_devices(cluster, pod, nodes, args)
    };
    let resources: Vec<_> = args.balanced_resources.iter().map(counted).collect();
    // Skip pods without requests. They would all go to the most balanced node.
    let asks = resources.iter().any(|resource| resource.needed != 0);
    asks.then(|| Box::new(Balance(resources)) as Box<dyn Score>)
}

impl Score for Balance {
    fn score(&self, cluster: &Cluster, node: &NodeInfo) -> i64 {
        let after = self.evenness(node, true);
        if cluster.features().version() < KubernetesVersion::V1_36 {
            return after;
        }
        // Scores the change in balance, from 50 to 100. No change scores 75.
        SCORE_MAX / 2 + (SCORE_MAX / 2 + after - self.evenness(node, false)) / 2
    }
}

impl Balance {
    fn evenness(&self, node: &NodeInfo, with_pod: bool) -> i64 {
        let used = |resource: &ScoredResource| {
            let (has, taken) = resource.on(node, false)?;
            let taken = if with_pod {
                taken
            } else {
                taken.saturating_sub(resource.needed)
            };
            Some((taken as f64 / has as f64).min(1.0))
        };
        let (mut count, mut sum, mut squares) = (0.0, 0.0, 0.0);
        for share in self.0.iter().filter_map(used) {
            count += 1.0;
            sum += share;
            squares += share * share;
        }
        if count < 2.0 {
            return SCORE_MAX;
        }
        if count == 2.0 {
            let mut shares = self.0.iter().filter_map(used);
            let (one, two) = (shares.next().unwrap_or(0.0), shares.next().unwrap_or(0.0));
            return ((1.0 - ((one - two) / 2.0).abs()) * SCORE_MAX as f64) as i64;
        }
        let mean: f64 = sum / count;
        let deviation = (squares / count - mean * mean).max(0.0).sqrt();
        ((1.0 - deviation) * SCORE_MAX as f64) as i64
    }
}

#[cfg(test)]
mod tests {
    use super::interpolate;

    #[test]
    fn shape_is_interpolated_linearly() {
        let points = [(0, 0), (40, 100), (100, 0)];
        let heights = [0, 20, 40, 70, 100, 200].map(|at| interpolate(&points, at));
        assert_eq!(heights, [0, 50, 100, 50, 0, 0]);
    }
}

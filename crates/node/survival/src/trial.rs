//! Trial placement of replacements with the scheduler's filters, on a copy of its snapshot.
//!
//! An exact trial changes the snapshot as a failover would, and runs PreFilter for each pod. A quick one reuses the
//! PreFilter results of the pod's template and changes only the nodes' totals. That is as good for a pod without claims
//! and rules about other pods, and lets large clusters stay within a fixed amount of work.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_scheduler::{Cluster, Fit, Misfits, Profile, Volumes};
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::machine::Outage;
use crate::pod::PodFacts;
use crate::state::State;

/// Number of machines that an effect names as destinations. In a larger cluster, the search ends at the first.
pub(crate) const CANDIDATES_MAX: usize = 8;
/// Number of exact trials in one prediction. Each machine gets a share by its number of pods.
const EXACT_MAX: usize = 1000;
/// Number of times that the filters may reject a node in one prediction.
const REJECTIONS_MAX: usize = 100_000;

/// A pod that its controller would replace.
pub(crate) struct Replacement<'a> {
    /// `NAMESPACE/NAME`
    pub key: &'a str,
    pub pod: &'a PodFacts,
    pub profile: &'a Profile,
    /// True if its workload is down until it runs.
    pub is_needed: bool,
    /// True if the old pod is force-deleted. Otherwise it stays on its node as a terminating pod.
    pub is_force_deleted: bool,
}

impl Replacement<'_> {
    fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

/// The result of a trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Placement<'a> {
    /// It fits on these nodes.
    Fits(Vec<&'a str>),
    /// It fits nowhere.
    Misfit { lacks_resources: bool, reasons: String },
    /// The limit of work was reached.
    Untried,
}

/// The trials of one prediction.
pub(crate) struct Trials<'a> {
    state: &'a State,
    cluster: Cluster,
    /// The PreFilter results for quick trials, by the address of their template.
    fits: BTreeMap<usize, Fit>,
    /// Rotates the search, so that replacements spread as the scheduler spreads them.
    next_node: usize,
    rejections_left: usize,
}

impl<'a> Trials<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        Self {
            state,
            cluster: state.cluster.clone(),
            fits: BTreeMap::new(),
            next_node: 0,
            rejections_left: 0,
        }
    }

    /// Places the replacements of one machine's pods. Each takes room from the later ones.
    pub(crate) fn place<'m>(&mut self, outage: &Outage<'m>, pods: &[Replacement<'_>]) -> Vec<Placement<'m>> {
        let share = |total: usize| (total * pods.len()).div_ceil(self.state.pods.len().max(1));
        let is_exact = choose_exact(pods, share(EXACT_MAX));
        self.rejections_left = share(REJECTIONS_MAX).max(outage.survivors.len());
        let nodes = outage.survivors.iter().copied();
        let nodes = Vec::from_iter(nodes.filter(|name| self.state.nodes.contains_key(*name)));
        let template_of = |index: usize| Arc::as_ptr(&pods[index].pod.template).addr();
        // The cached results must not reflect the changes of one outage.
        for index in (0..pods.len()).filter(|index| !is_exact[*index]) {
            let prepare = || Fit::new(&mut self.cluster, pods[index].profile, &pods[index].pod.template.pod);
            self.fits.entry(template_of(index)).or_insert_with(prepare);
        }
        let exact = Vec::from_iter(pods.iter().zip(&is_exact).filter_map(|(pod, is)| is.then_some(pod)));
        let lost = self.state.nodes.get(&outage.lost.name).filter(|_| !exact.is_empty());
        if let Some(node) = lost {
            self.cluster.upsert_node(&unreachable(node));
        }
        exact.iter().for_each(|pod| self.evict(pod));

        // The order of equal priorities is arbitrary, so the pods that matter most get what the others leave.
        let mut order = Vec::from_iter(0..pods.len());
        order.sort_by_key(|index| {
            (
                std::cmp::Reverse(pods[*index].pod.template.priority()),
                pods[*index].is_needed,
            )
        });
        let mut placements = vec![Placement::Untried; pods.len()];
        let mut reserved = Vec::new();
        // A pod may have to wait for the one that it has an affinity to.
        for is_retry in [false, true] {
            for &index in &order {
                let Replacement { pod, profile, .. } = &pods[index];
                let is_misfit = matches!(placements[index], Placement::Misfit { .. });
                if is_retry && !(is_misfit && is_exact[index] && pod.template.depends_on_pods) {
                    continue;
                }
                if is_exact[index] {
                    let fit = Fit::new(&mut self.cluster, profile, &pod.template.pod);
                    placements[index] = search(&self.cluster, &fit, &nodes, self.next_node, &mut self.rejections_left);
                    if let Some(node) = emptiest(&self.cluster, &placements[index]) {
                        let copy = pod.template.running(&format!("{}+", pods[index].name()), node);
                        self.cluster.assume(&copy, node, &Volumes::default());
                    }
                } else if let Some(fit) = self.fits.get(&template_of(index)) {
                    let placement = search(&self.cluster, fit, &nodes, self.next_node, &mut self.rejections_left);
                    if let Some(node) = emptiest(&self.cluster, &placement) {
                        fit.reserve(&mut self.cluster, node);
                        reserved.push((template_of(index), node));
                    }
                    if !pod.template.depends_on_pods {
                        placements[index] = placement;
                    }
                }
                self.next_node += 1;
            }
        }

        for (template, node) in reserved {
            self.fits[&template].release(&mut self.cluster, node);
        }
        for old in exact {
            self.cluster.remove_pod(&format!("{}+", old.key));
            self.cluster
                .upsert_pod(&old.pod.template.running(old.name(), &old.pod.node));
        }
        if let Some(node) = lost {
            self.cluster.upsert_node(node);
        }
        placements
    }

    fn evict(&mut self, old: &Replacement<'_>) {
        if old.is_force_deleted {
            return self.cluster.remove_pod(old.key);
        }
        let mut pod = old.pod.template.running(old.name(), &old.pod.node);
        pod.metadata.deletion_timestamp = Some(Time(Default::default()));
        self.cluster.upsert_pod(&pod);
    }
}

/// Returns which pods get an exact trial: all if possible, or else the needed ones for which a quick one says nothing.
fn choose_exact(pods: &[Replacement<'_>], count_max: usize) -> Vec<bool> {
    let mut left = count_max;
    let choose = |it: &Replacement<'_>| {
        let is_chosen = left > 0 && (pods.len() <= count_max || it.is_needed && it.pod.template.depends_on_pods);
        left -= usize::from(is_chosen);
        is_chosen
    };
    pods.iter().map(choose).collect()
}

fn search<'m>(cluster: &Cluster, fit: &Fit, nodes: &[&'m str], first: usize, left: &mut usize) -> Placement<'m> {
    let is_small = nodes.len() <= CANDIDATES_MAX;
    let start = if is_small { 0 } else { first % nodes.len() };
    let mut misfits = Misfits::default();
    let mut found = Vec::new();
    for &node in nodes[start..].iter().chain(&nodes[..start]) {
        if *left == 0 && !is_small {
            return Placement::Untried;
        }
        if !fit.passes(cluster, node, &mut misfits) {
            *left = left.saturating_sub(1);
            continue;
        }
        found.push(node);
        if !is_small {
            break;
        }
    }
    match found.is_empty() {
        true => Placement::Misfit {
            lacks_resources: misfits.lacks_resources,
            reasons: misfits.message(),
        },
        false => Placement::Fits(found),
    }
}

/// Returns the least allocated of the nodes that fit, which the default profile prefers.
fn emptiest<'m>(cluster: &Cluster, placement: &Placement<'m>) -> Option<&'m str> {
    let Placement::Fits(nodes) = placement else {
        return None;
    };
    let permille = |used: i64, total: i64| i128::from(used) * 1000 / i128::from(total.max(1));
    nodes.iter().copied().min_by_key(|name| {
        let node = cluster.node_named(name)?;
        Some(permille(node.cpu_scored, node.allocatable.cpu) + permille(node.memory_scored, node.allocatable.memory))
    })
}

/// Returns a Node as it is after its machine's loss. It still counts as a domain of topology spread.
fn unreachable(node: &Node) -> Node {
    let mut node = node.clone();
    let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
    taints.push(Taint {
        key: "node.kubernetes.io/unreachable".to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    });
    node
}

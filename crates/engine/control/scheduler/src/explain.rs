//! Scheduling diagnostics: the filter and score results of every node for one pod.

use k8s_openapi::api::core::v1::Pod;
use serde::Serialize;

use crate::cluster::{Cluster, NodeId};
use crate::cycle_state::{CycleState, listed};
use crate::framework::{IncomingPod, Plugin};
use crate::plugins::untolerated_taint;
use crate::profile::Profile;
use crate::schedule_one::{refresh_indexes, scorers, scores};

/// One plugin's score for a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PluginScore {
    /// The plugin.
    pub plugin: Plugin,
    /// Normalized score, from 0 to 100.
    pub score: i64,
    /// The plugin's weight.
    pub weight: i64,
}

/// Filter and score result of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "verdict", rename_all = "camelCase")]
pub enum Verdict {
    /// A filter rejected the node.
    #[serde(rename_all = "camelCase")]
    Rejected {
        /// The first plugin that rejected the node.
        plugin: Plugin,
        /// The plugin's reasons.
        reasons: Vec<String>,
        /// Set if preempting pods on the node might make it feasible.
        preemption_may_help: bool,
    },
    /// The node passed all filters.
    Feasible {
        /// The sum of weighted scores; the highest wins.
        total: i64,
        /// Scores of the plugins that apply to the pod.
        scores: Vec<PluginScore>,
    },
}

/// A node with its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeVerdict {
    /// Node name.
    pub node: String,
    /// The node's result.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// Evaluates every node for a pod. Feasible nodes come first, by descending score; ties and rejected nodes are sorted
/// by name.
pub fn explain(cluster: &mut Cluster, profile: &Profile, pod: &Pod) -> Vec<NodeVerdict> {
    let pod = IncomingPod::new(pod);
    refresh_indexes(cluster, profile, &pod);
    let (mut feasible, mut all): (Vec<NodeId>, _) = (Vec::new(), Vec::new());
    let state = CycleState::new(cluster, profile, &pod);
    for node in cluster.present() {
        let rejected = |plugin: Plugin, reasons: Vec<String>, preemption_may_help: bool| NodeVerdict {
            node: node.name.to_string(),
            verdict: Verdict::Rejected {
                plugin,
                reasons,
                preemption_may_help,
            },
        };
        let text = |reasons: &[std::borrow::Cow<'static, str>]| reasons.iter().map(ToString::to_string).collect();
        match &state {
            Err(refused) => {
                let plugin = refused.plugins.first().copied().unwrap_or(Plugin::NodeAffinity);
                all.push(rejected(plugin, text(&refused.rejection.reasons), false));
            }
            Ok(state) if state.nodes.as_ref().is_some_and(|nodes| !nodes.contains(&*node.name)) => {
                let plugin = state.narrowed_by.first().copied().unwrap_or(Plugin::NodeAffinity);
                let reason = format!("node(s) didn't satisfy plugin(s) {}", listed(&state.narrowed_by));
                all.push(rejected(plugin, vec![reason], false));
            }
            Ok(state) => match state.check(cluster, node) {
                Ok(()) => feasible.push(node.id),
                Err((plugin @ Plugin::TaintToleration, _)) => {
                    all.push(rejected(
                        plugin,
                        Vec::from_iter(untolerated_taint(pod.pod, node)),
                        false,
                    ));
                }
                Err((plugin, rejection)) => all.push(rejected(plugin, text(&rejection.reasons), rejection.resolvable)),
            },
        }
    }
    if let Ok(state) = &state {
        all.extend(scored(cluster, profile, &pod, state, &feasible));
    }
    let order = |one: &NodeVerdict| match &one.verdict {
        Verdict::Feasible { total, .. } => (false, -total, one.node.clone()),
        Verdict::Rejected { .. } => (true, 0, one.node.clone()),
    };
    all.sort_by_cached_key(order);
    all
}

fn scored(
    cluster: &Cluster,
    profile: &Profile,
    pod: &IncomingPod<'_>,
    state: &CycleState,
    nodes: &[NodeId],
) -> Vec<NodeVerdict> {
    let (mut own, mut by_node) = (Vec::new(), vec![Vec::new(); nodes.len()]);
    for (plugin, weight, score) in scorers(cluster, profile, pod, state, nodes) {
        scores(cluster, &*score, nodes, &mut own);
        for (scores, score) in by_node.iter_mut().zip(&own) {
            let score = *score;
            scores.push(PluginScore { plugin, score, weight });
        }
    }
    let rows = nodes.iter().filter_map(|node| cluster.node(*node));
    rows.zip(by_node)
        .map(|(node, scores)| NodeVerdict {
            node: node.name.to_string(),
            verdict: Verdict::Feasible {
                total: scores.iter().map(|score| score.score * score.weight).sum(),
                scores,
            },
        })
        .collect()
}

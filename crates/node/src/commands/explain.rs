//! `engenho explain pod`: the scheduler's filter and score results for each node.

use clap::{Args, Subcommand};
use engenho_admin::{Client, Target};
use engenho_admin_service::controllers::ExplainPod;
use serde_json::Value;

use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, table};

/// Explain the scheduler's decision for a pod
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho explain pod web-0\n  \
    engenho explain pod shop/web-0 -o json\n\n\
    A pod that is already bound to a node is evaluated as if it were unscheduled.")]
pub enum ExplainCommand {
    /// Show each node's score for a pod, or the scheduler plugin that rejects the node
    #[command(after_help = "Examples:\n  \
        engenho explain pod web-0\n  \
        engenho explain pod shop/web-0 -o wide")]
    Pod(ExplainPodArgs),
}

impl Run for ExplainCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster)
            .hint("check the pod with `kubectl get pods -A`, and the leader with `engenho status`")
            .wide()
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(explain(self, &cx.target))
    }
}

/// Arguments of `explain pod`.
#[derive(Debug, Args)]
pub struct ExplainPodArgs {
    /// Pod to explain; the namespace defaults to `default`
    #[arg(value_name = "NAMESPACE/NAME")]
    pub pod: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Prints each node's score for a pod, or the plugin that rejects the node.
async fn explain(command: ExplainCommand, target: &Target) -> Result<(), CommandError> {
    let ExplainCommand::Pod(ExplainPodArgs { pod, output }) = command;
    let pod = if pod.contains('/') {
        pod
    } else {
        format!("default/{pod}")
    };
    let nodes = Client::open(target).await?.call(&ExplainPod { pod }).await?;
    match output.output {
        Output::Json => print_json(&nodes),
        form => print(&verdicts(&nodes, form == Output::Wide)),
    }
}

fn verdicts(nodes: &Value, wide: bool) -> String {
    let text = |value: &Value| clean(value.as_str().unwrap_or_default());
    let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
    let row = |node: &Value| {
        let why = if node["verdict"] == "rejected" {
            let reasons: Vec<String> = node["reasons"].as_array().into_iter().flatten().map(text).collect();
            format!("{}: {}", text(&node["plugin"]), reasons.join(", "))
        } else {
            let scores = node["scores"].as_array().into_iter().flatten();
            let scores = scores.filter(|score| wide || score["score"] != 0);
            let score = |score: &Value| format!("{} {}x{}", text(&score["plugin"]), score["score"], score["weight"]);
            scores.map(score).collect::<Vec<_>>().join(", ")
        };
        let total = node["total"]
            .as_i64()
            .map_or_else(|| "-".to_owned(), |total| total.to_string());
        vec![text(&node["node"]), total, why]
    };
    if nodes.is_empty() {
        return "there are no nodes".to_owned();
    }
    table(&["NODE", "SCORE", "WHY"], nodes.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_show_scores_or_the_rejecting_plugin() {
        let nodes = json!([
            {"node": "a", "verdict": "feasible", "total": 130, "scores": [
                {"plugin": "NodeResourcesFit", "score": 30, "weight": 1},
                {"plugin": "TaintToleration", "score": 0, "weight": 3},
            ]},
            {"node": "b", "verdict": "rejected", "plugin": "NodeName", "reasons": ["x", "y"], "preemptionMayHelp": false},
        ]);
        let told = verdicts(&nodes, false);
        let lines: Vec<Vec<&str>> = told.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["a", "130", "NodeResourcesFit", "30x1"]);
        assert_eq!(lines[2], ["b", "-", "NodeName:", "x,", "y"]);
        assert!(verdicts(&nodes, true).contains("TaintToleration 0x3"));
        assert_eq!(verdicts(&json!([]), true), "there are no nodes");
    }
}

//! Test fixtures: small clusters, and scheduling results as strings.

use std::collections::BTreeMap;

use engenho_scheduler::{Cluster, Config, Decision, Profile, Verdict, Volumes, explain, schedule};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

/// A cluster snapshot and a profile.
pub(crate) struct World {
    pub cluster: Cluster,
    pub profile: Profile,
}

/// Deep-merges `above` into `below`.
pub(crate) fn over(below: &mut Value, above: &Value) {
    match (below, above) {
        (Value::Object(below), Value::Object(above)) => {
            for (key, value) in above {
                over(below.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
        (below, above) => *below = above.clone(),
    }
}

/// Builds a node with 4 CPUs, 8 GiB and 10 pods allocatable. `other` overrides the defaults.
pub(crate) fn node(name: &str, other: Value) -> Node {
    let mut node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "ephemeral-storage": "10Gi", "pods": "10"}},
    });
    over(&mut node, &other);
    serde_json::from_value(node).unwrap()
}

/// Builds a pod in the namespace `default` with this spec.
pub(crate) fn pod(name: &str, spec: Value) -> Pod {
    full_pod(name, json!({"spec": spec}))
}

/// Builds a pod. `other` overrides the defaults.
pub(crate) fn full_pod(name: &str, other: Value) -> Pod {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}")},
        "spec": {"containers": [{"name": "main", "image": "busybox"}]},
    });
    over(&mut pod, &other);
    serde_json::from_value(pod).unwrap()
}

/// Builds a container list with these requests.
pub(crate) fn requesting(requests: Value) -> Value {
    json!([{"name": "main", "image": "busybox", "resources": {"requests": requests}}])
}

impl World {
    pub(crate) fn new(nodes: impl IntoIterator<Item = Node>) -> Self {
        let mut cluster = Cluster::new(engenho_features::Features::V1_34);
        nodes.into_iter().for_each(|node| cluster.upsert_node(&node));
        Self {
            cluster,
            profile: Profile::default(),
        }
    }

    /// Sets the arguments of one plugin.
    pub(crate) fn with_args(mut self, plugin: &str, args: Value) -> Self {
        let config = json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "profiles": [{"pluginConfig": [{"name": plugin, "args": args}]}],
        });
        self.profile = Config::read(&config).unwrap().profiles.remove(0);
        self
    }

    /// Adds a pod that is assigned to a node.
    pub(crate) fn run(mut self, node: &str, mut pod: Pod) -> Self {
        pod.spec.as_mut().unwrap().node_name = Some(node.to_owned());
        self.cluster.upsert_pod(&pod);
        self
    }

    pub(crate) fn decide(&mut self, pod: &Pod) -> Decision {
        schedule(&mut self.cluster, &self.profile, pod, 1)
    }

    /// Returns the selected node, or the failure message.
    pub(crate) fn node_or_message(&mut self, pod: &Pod) -> String {
        match self.decide(pod) {
            Decision::Placed(placement) => placement.node,
            Decision::Unschedulable(refusal) => refusal.message,
        }
    }

    /// Schedules a pod and assumes it.
    pub(crate) fn place(&mut self, pod: &Pod) -> String {
        let node = self.node_or_message(pod);
        if self.cluster.node_named(&node).is_some() {
            self.cluster.assume(pod, &node, &Volumes::default());
        }
        node
    }

    /// Returns each node's result: `ok`, or the rejecting plugin with its reasons.
    pub(crate) fn verdicts(&mut self, pod: &Pod) -> BTreeMap<String, String> {
        let text = |verdict: Verdict| match verdict {
            Verdict::Feasible { .. } => "ok".to_owned(),
            Verdict::Rejected { plugin, reasons, .. } => format!("{plugin}: {}", reasons.join(", ")),
        };
        let all = explain(&mut self.cluster, &self.profile, pod);
        all.into_iter().map(|one| (one.node, text(one.verdict))).collect()
    }

    /// Returns each node's score from one plugin.
    pub(crate) fn scores(&mut self, plugin: &str, pod: &Pod) -> BTreeMap<String, i64> {
        let score = |verdict: &Verdict| match verdict {
            Verdict::Feasible { scores, .. } => scores
                .iter()
                .find(|score| score.plugin.name() == plugin)
                .map(|s| s.score),
            Verdict::Rejected { .. } => None,
        };
        let all = explain(&mut self.cluster, &self.profile, pod);
        all.iter()
            .filter_map(|one| Some((one.node.clone(), score(&one.verdict)?)))
            .collect()
    }
}

/// Builds a map of strings by name.
pub(crate) fn texts<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

/// Builds a map of numbers by name.
pub(crate) fn numbers<const N: usize>(pairs: [(&str, i64); N]) -> BTreeMap<String, i64> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()
}

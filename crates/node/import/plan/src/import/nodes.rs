//! The pairing of old and new Nodes, and the labels and taints that move between them.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{at, fields, items, optional_text, text};
use engenho_apimachinery::json_selector;
use serde_json::{Value, json};

use crate::facts::Target;
use crate::object::{is_in, is_ours, name, put, remove};
use crate::report::{Finding, Report, Severity};

/// Labels that each kubelet sets for its own machine.
const MACHINE_LABELS: &str = "kubernetes.io/hostname kubernetes.io/os kubernetes.io/arch beta.kubernetes.io/*";
/// Labels and taints of the source's conditions and components.
const SOURCE_KEYS: &str = "node.kubernetes.io/instance-type node.kubernetes.io/microk8s-* microk8s.io/* k3s.io/* \
    egress.k3s.io/* svccontroller.k3s.cattle.io/* node.k0sproject.io/* extensions.talos.dev/* plan.upgrade.cattle.io/* \
    node.kubernetes.io/exclude-from-external-load-balancers node.cloudprovider.kubernetes.io/* node.cilium.io/*";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Node annotation that keeps the label [`CONTROL_PLANE`] from following the member's role.
const MANUAL_CONTROL_PLANE: &str = "engenho.io/manual-control-plane-label";

#[derive(Default)]
pub(crate) struct Nodes {
    pub successors: BTreeMap<String, String>,
    pub patches: Vec<(String, Value)>,
    /// The Nodes after the import. Without a target, each of the source's machines is taken to join.
    pub expected: Vec<Value>,
}

impl Nodes {
    pub(crate) fn new(source: &[Value], target: Option<&Target>, report: &mut Report) -> Self {
        let mut nodes = Self::default();
        let is_taken = |old: &str| target.is_some_and(|target| target.nodes.iter().any(|new| name(new) == old));
        for old in source
            .iter()
            .map(name)
            .filter(|old| old.contains('.') && old.len() <= 63 && !is_taken(old))
        {
            let problem = "a Node's name has dots, but a member is named after its hostname up to the first dot";
            let remedy = "to keep the name, pass it to `--name` when that machine creates or joins the cluster";
            report.add_for(Finding::new(Severity::Warning, "node-name", problem, remedy), old);
        }
        let Some(target) = target else {
            nodes.expected = source.to_vec();
            for node in &mut nodes.expected {
                remove(node, "metadata.labels", SOURCE_KEYS);
            }
            return nodes;
        };
        nodes.expected = target.nodes.clone();
        // Only engenho moves its control plane. Workloads of the others count on the label, or its absence, to stay.
        let has_label = |key: &str| source.iter().any(|node| node["metadata"]["labels"][key].is_string());
        let has_fixed_roles = has_label(CONTROL_PLANE) && !has_label("engenho.io/member");
        for old in source {
            let Some(at) = successor(old, source, &target.nodes) else {
                let problem = "a Node has no successor here, so its labels and taints are not copied";
                let remedy = "join a member with the same `--name` and repeat the import, or label another Node";
                report.add_for(Finding::new(Severity::Note, "node-missing", problem, remedy), name(old));
                continue;
            };
            let new = &mut nodes.expected[at];
            nodes.successors.insert(name(old).to_owned(), name(new).to_owned());
            let mut patch = inherit(old, new);
            if has_fixed_roles {
                fix_role(old, new, &mut patch);
            }
            if old["spec"]["unschedulable"] == true {
                let problem = "a Node is cordoned in the source, and its successor is not";
                let remedy = "to keep pods off it, run `kubectl cordon` before `engenho import finish`";
                report.add_for(
                    Finding::new(Severity::Warning, "node-cordoned", problem, remedy),
                    name(new),
                );
            }
            if patch != json!({}) {
                let problem = "Nodes get the labels and taints of their predecessors, also those of a control plane";
                let remedy = "review them with `kubectl describe node`";
                report.add_for(Finding::new(Severity::Note, "node-labels", problem, remedy), name(new));
                nodes.patches.push((format!("/api/v1/nodes/{}", name(new)), patch));
            }
        }
        nodes
    }
}

fn successor(old: &Value, source: &[Value], target: &[Value]) -> Option<usize> {
    // Cloned machines share their ID, so it counts only if it is unique on both sides.
    let by_machine = || {
        let id = optional_text(at(old, "status.nodeInfo.machineID")).filter(|id| !id.is_empty())?;
        let has_id = |node: &Value| at(node, "status.nodeInfo.machineID") == id;
        let is_unique = |nodes: &[Value]| nodes.iter().filter(|node| has_id(node)).count() == 1;
        target
            .iter()
            .position(has_id)
            .filter(|_| is_unique(source) && is_unique(target))
    };
    let by_name = target.iter().position(|new| name(new) == name(old));
    by_name
        .or_else(by_machine)
        .or((source.len() == 1 && target.len() == 1).then_some(0))
}

/// Gives `new` the user's labels of `old`, and returns the patch for those and the taints. Values that `new` has win.
fn inherit(old: &Value, new: &mut Value) -> Value {
    let is_users = |key: &str| !is_ours(key) && !is_in(SOURCE_KEYS, key) && !is_in(MACHINE_LABELS, key);
    let mut patch = json!({});
    for (key, value) in fields(&old["metadata"]["labels"]) {
        let present = &at(new, "metadata.labels")[key];
        // A member's role decides whether it has this label, to which k3s and k0s give a value.
        let is_open = if key == CONTROL_PLANE {
            present == "" && value == "true"
        } else {
            present.is_null()
        };
        if is_users(key) && is_open {
            put(new, "metadata.labels", key, value.clone());
            put(&mut patch, "metadata.labels", key, value.clone());
        }
    }
    let mut taints = items(at(new, "spec.taints")).to_vec();
    for taint in items(&old["spec"]["taints"]) {
        let key = text(&taint["key"]);
        let is_present = taints
            .iter()
            .any(|other| other["key"] == key && other["effect"] == taint["effect"]);
        if is_users(key) && !key.starts_with("node.kubernetes.io/") && !is_present {
            taints.push(taint.clone());
            put(&mut patch, "spec", "taints", taints.clone().into());
            put(new, "spec", "taints", taints.clone().into());
        }
    }
    patch
}

/// Gives `new` the control plane's label exactly as `old` has it, for good.
fn fix_role(old: &Value, new: &mut Value, patch: &mut Value) {
    let value = &old["metadata"]["labels"][CONTROL_PLANE];
    put(patch, "metadata.annotations", MANUAL_CONTROL_PLANE, "true".into());
    put(patch, "metadata.labels", CONTROL_PLANE, value.clone());
    if value.is_null() {
        remove(new, "metadata.labels", CONTROL_PLANE);
    } else {
        put(new, "metadata.labels", CONTROL_PLANE, value.clone());
    }
}

/// Returns whether a pod spec tolerates a Node's taints, other than those of its conditions and that of
/// `--runtime none`, with which members wait beside the source.
pub(crate) fn is_tolerated(spec: &Value, node: &Value) -> bool {
    items(&node["spec"]["taints"]).iter().all(|taint| {
        let tolerates = |toleration: &Value| {
            let fits = |field: &str| text(&toleration[field]).is_empty() || toleration[field] == taint[field];
            fits("key")
                && fits("effect")
                && (toleration["operator"] == "Exists" || text(&toleration["value"]) == text(&taint["value"]))
        };
        !is_in("NoSchedule NoExecute", text(&taint["effect"]))
            || is_in("node.kubernetes.io/* engenho.io/no-runtime", text(&taint["key"]))
            || items(&spec["tolerations"]).iter().any(tolerates)
    })
}

/// Returns whether a Node satisfies a pod spec's `nodeSelector` and required node affinity.
pub(crate) fn is_selected(spec: &Value, node: &Value) -> bool {
    let labels = &node["metadata"]["labels"];
    let terms = items(at(
        spec,
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
    ));
    let matches = |term: &Value| {
        json_selector::matches(term, labels)
            && json_selector::matches(
                &json!({"matchExpressions": term["matchFields"]}),
                &json!({"metadata.name": name(node)}),
            )
    };
    fields(&spec["nodeSelector"]).all(|(key, value)| labels[key] == *value)
        && (terms.is_empty() || terms.iter().any(matches))
}

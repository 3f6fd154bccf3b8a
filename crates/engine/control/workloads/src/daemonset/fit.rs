//! Node eligibility and default tolerations of a DaemonSet (upstream's `NodeShouldRunDaemonPod`).

use engenho_apimachinery::required_nodes;
use engenho_apimachinery::selector::{Labels, RequiredNodes};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Affinity, Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Taint,
    Toleration,
};

/// The node affinity field that pins a Pod to one node.
const NAME_FIELD: &str = "metadata.name";
/// Keys and effects of the taints that every daemon Pod tolerates.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

/// Eligibility of a node for a daemon Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    /// The node should run a Pod.
    Run,
    /// An existing Pod may stay, but no new one is created.
    Stay,
    /// The node must not run a Pod.
    No,
}

/// A DaemonSet's node name, node affinity and tolerations.
pub(super) struct NodeRequirements<'s> {
    spec: Option<&'s PodSpec>,
    nodes: RequiredNodes,
    tolerations: Vec<Toleration>,
}

impl<'s> NodeRequirements<'s> {
    pub(crate) fn new(set: &'s DaemonSet) -> Self {
        let spec = set.spec.template.spec.as_ref();
        Self {
            spec,
            nodes: spec.map(|spec| required_nodes!(spec)).unwrap_or_default(),
            tolerations: spec.map(tolerations).unwrap_or_default(),
        }
    }

    /// Returns a node's eligibility.
    pub(crate) fn fit(&self, node: &Node) -> Fit {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let none = Labels::new();
        let labels = node.metadata.labels.as_ref().unwrap_or(&none);
        let only = self.spec.and_then(|spec| spec.node_name.as_deref());
        let is_meant = only.is_none_or(|only| only.is_empty() || only == name) && self.nodes.matches(name, labels);
        if !is_meant {
            return Fit::No;
        }
        let taints = node
            .spec
            .as_ref()
            .and_then(|spec| spec.taints.as_deref())
            .unwrap_or_default();
        let resists = |effect: &str| {
            let mut taints = taints.iter().filter(|taint| taint.effect == effect);
            taints.any(|taint| !self.tolerations.iter().any(|toleration| tolerates(toleration, taint)))
        };
        match (resists("NoExecute"), resists("NoSchedule")) {
            (true, _) => Fit::No,
            (false, true) => Fit::Stay,
            (false, false) => Fit::Run,
        }
    }
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let given = |text: &Option<String>| text.as_deref().unwrap_or_default().to_owned();
    let (key, effect) = (given(&toleration.key), given(&toleration.effect));
    let is_meant = (effect.is_empty() || effect == taint.effect) && (key.is_empty() || key == taint.key);
    is_meant
        && match toleration.operator.as_deref() {
            Some("Exists") => true,
            None | Some("" | "Equal") => !key.is_empty() && given(&toleration.value) == given(&taint.value),
            Some(_) => false,
        }
}

/// Returns the template's tolerations plus the default daemon tolerations.
pub(super) fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = spec.tolerations.clone().unwrap_or_default();
    let network = ("node.kubernetes.io/network-unavailable", "NoSchedule");
    let network = Some(network).filter(|_| spec.host_network == Some(true));
    for (key, effect) in TOLERATED.into_iter().chain(network) {
        let toleration = Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        let is_same = |had: &&mut Toleration| {
            had.key == toleration.key
                && had.effect == toleration.effect
                && had.operator == toleration.operator
                && had.value.as_deref().unwrap_or_default().is_empty()
        };
        // Replacing an equal toleration removes its `tolerationSeconds`.
        match all.iter_mut().find(is_same) {
            Some(had) => *had = toleration,
            None => all.push(toleration),
        }
    }
    all
}

/// Replaces the required node affinity with one for a single node name.
pub(super) fn pin(affinity: Option<Affinity>, node: &str) -> Affinity {
    let name = NodeSelectorRequirement {
        key: NAME_FIELD.to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![name]),
    };
    let mut affinity = affinity.unwrap_or_default();
    let nodes: &mut NodeAffinity = affinity.node_affinity.get_or_insert_default();
    nodes.required_during_scheduling_ignored_during_execution = Some(NodeSelector {
        node_selector_terms: vec![term],
    });
    affinity
}

/// Returns the node that a Pod is bound or pinned to, or `None` if there is not exactly one.
pub(super) fn target(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    if let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) {
        return Some(node);
    }
    let nodes = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = nodes.required_during_scheduling_ignored_during_execution.as_ref()?;
    let mut fields = required
        .node_selector_terms
        .iter()
        .flat_map(|term| term.match_fields.iter().flatten());
    let name = fields.find(|field| field.key == NAME_FIELD && field.operator == "In")?;
    match name.values.as_deref()? {
        [node] => Some(node),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn set(spec: Value) -> DaemonSet {
        let mut template = json!({"containers": []});
        for (field, value) in spec.as_object().unwrap() {
            template[field] = value.clone();
        }
        let spec = json!({"selector": {}, "template": {"spec": template}});
        serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
    }

    #[test]
    fn nodes_are_chosen_by_name_labels_and_taints() {
        let node = |taint: Option<(&str, &str)>| -> Node {
            let taints: Vec<Value> = taint
                .into_iter()
                .map(|(key, effect)| json!({"key": key, "value": "x", "effect": effect}))
                .collect();
            let metadata = json!({"name": "n1", "labels": {"disk": "ssd"}});
            serde_json::from_value(json!({"metadata": metadata, "spec": {"taints": taints}})).unwrap()
        };
        let affinity = |term: Value| {
            let required = json!({"nodeSelectorTerms": [term]});
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
        };
        let field = |name: &str| json!({"matchFields": [{"key": NAME_FIELD, "operator": "In", "values": [name]}]});
        let label = |operator: &str| json!({"matchExpressions": [{"key": "disk", "operator": operator}]});
        let equal = json!({"tolerations": [{"key": "own", "value": "x"}]});
        let other = json!({"tolerations": [{"key": "own", "value": "y"}]});
        let any = json!({"tolerations": [{"operator": "Exists"}]});
        let table = [
            (json!({}), None, Fit::Run),
            (json!({"nodeName": "n2"}), None, Fit::No),
            (json!({"nodeSelector": {"disk": "ssd"}}), None, Fit::Run),
            (json!({"nodeSelector": {"disk": "hdd"}}), None, Fit::No),
            (affinity(field("n1")), None, Fit::Run),
            (affinity(field("n2")), None, Fit::No),
            (affinity(label("Exists")), None, Fit::Run),
            (affinity(label("DoesNotExist")), None, Fit::No),
            (affinity(json!({})), None, Fit::No),
            (json!({}), Some(("own", "NoSchedule")), Fit::Stay),
            (json!({}), Some(("own", "NoExecute")), Fit::No),
            (json!({}), Some(("own", "PreferNoSchedule")), Fit::Run),
            (equal, Some(("own", "NoSchedule")), Fit::Run),
            (other, Some(("own", "NoSchedule")), Fit::Stay),
            (any, Some(("own", "NoExecute")), Fit::Run),
            (
                json!({}),
                Some(("node.kubernetes.io/unschedulable", "NoSchedule")),
                Fit::Run,
            ),
            (
                json!({}),
                Some(("node.kubernetes.io/unreachable", "NoExecute")),
                Fit::Run,
            ),
            (
                json!({}),
                Some(("node.kubernetes.io/network-unavailable", "NoSchedule")),
                Fit::Stay,
            ),
            (
                json!({"hostNetwork": true}),
                Some(("node.kubernetes.io/network-unavailable", "NoSchedule")),
                Fit::Run,
            ),
        ];
        for (spec, taint, expected) in table {
            assert_eq!(
                NodeRequirements::new(&set(spec.clone())).fit(&node(taint)),
                expected,
                "{spec} {taint:?}"
            );
        }
    }

    #[test]
    fn pinned_pod_targets_one_node() {
        let preferred = json!({"podAntiAffinity": {}, "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{}, {}]}}});
        let affinity = pin(Some(serde_json::from_value(preferred).unwrap()), "n7");
        assert!(affinity.pod_anti_affinity.is_some());
        let mut pod = Pod::default();
        assert_eq!(target(&pod), None);
        pod.spec.get_or_insert_default().affinity = Some(affinity);
        assert_eq!(target(&pod), Some("n7"));
        pod.spec.as_mut().unwrap().node_name = Some("n8".to_owned());
        assert_eq!(target(&pod), Some("n8"));
    }
}

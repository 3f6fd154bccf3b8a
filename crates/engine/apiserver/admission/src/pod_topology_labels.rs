//! The PodTopologyLabels admission plugin: copies a node's zone and region labels to its pods.

use engenho_apimachinery::json::{ensure_object, text};
use serde_json::Value;

use crate::{Lookup, Operation, Outcome, Request};

/// The node labels that are copied.
const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

pub(crate) fn mutate<L: Lookup>(request: &Request<'_>, object: &mut Value, lookup: &L) -> Outcome<L::Error> {
    let is_create = request.operation == Operation::Create;
    if !request.gates.pod_topology_labels || !is_create || !request.concerns("", "pods") {
        return Ok(());
    }
    let node = match request.subresource {
        "" => text(&object["spec"]["nodeName"]),
        "binding" if text(&object["target"]["kind"]) == "Node" => text(&object["target"]["name"]),
        _ => return Ok(()),
    };
    if node.is_empty() {
        return Ok(());
    }
    let of_node = lookup.labels("", "nodes", "", node)?;
    for label in LABELS {
        let Some(value) = of_node.get(label) else {
            continue;
        };
        let labels = ensure_object(object, "metadata").and_then(|metadata| ensure_object(metadata, "labels"));
        if let Some(labels) = labels.and_then(Value::as_object_mut) {
            labels.insert(label.to_owned(), value.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FeatureGates;
    use crate::lookup::tests::{FakeStore, pods};
    use engenho_features::Features;
    use serde_json::json;

    #[test]
    fn pods_get_the_zone_of_their_node() {
        let labels = json!({LABELS[0]: "z", LABELS[1]: "r", "other": "x"});
        let stored = FakeStore::of(&[("", "nodes", json!({"metadata": {"name": "m", "labels": labels}}))]);
        let of = |subresource: &str, is_on: bool, mut object: Value| {
            let mut request = pods(Operation::Create, subresource);
            request.gates = FeatureGates {
                pod_topology_labels: is_on,
                ..FeatureGates::from(Features::V1_34)
            };
            mutate(&request, &mut object, &stored).unwrap();
            object["metadata"]["labels"].take()
        };
        let binding = json!({"metadata": {"labels": {LABELS[0]: "mine"}}, "target": {"kind": "Node", "name": "m"}});
        assert_eq!(
            of("binding", true, binding.clone()),
            json!({LABELS[0]: "z", LABELS[1]: "r"})
        );
        assert_eq!(of("binding", false, binding), json!({LABELS[0]: "mine"}));
        let pod = json!({"spec": {"nodeName": "m"}});
        assert_eq!(of("", true, pod.clone()), json!({LABELS[0]: "z", LABELS[1]: "r"}));
        assert_eq!(of("status", true, pod), Value::Null);
        assert_eq!(of("", true, json!({"spec": {"nodeName": "gone"}})), Value::Null);
    }
}

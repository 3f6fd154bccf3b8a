//! Summaries of the objects that were made from caixa objects. A namespace is planned from these, so that a large pod
//! or Deployment costs the plan no more memory than a small one.

use engenho_apimachinery::json::{items, text};
use serde_json::{Value, json};

use super::{MAIN, NAME_LABEL, OwnedKind, REVISION, drop_nulls, hash, owner_uid};

/// The field of a summary with the hash of the whole spec.
pub(crate) const SPEC_HASH: &str = "specHash";
/// The annotations of a pod template that ask for a restart.
pub(crate) const RESTARTED_AT: [&str; 2] = ["kubectl.kubernetes.io/restartedAt", "cofre.engenho.io/restarted-at"];

/// The types of conditions that plans read.
const CONDITIONS: [&str; 9] = [
    "Accepted",
    "Complete",
    "DisruptionTarget",
    "Failed",
    "PodScheduled",
    "Programmed",
    "Ready",
    "ReplicaFailure",
    "ResolvedRefs",
];

fn pick(object: &Value, fields: &[&str]) -> Value {
    let found = fields
        .iter()
        .filter_map(|field| Some((*field, object.get(field)?.clone())));
    if object.is_object() {
        Value::from_iter(found)
    } else {
        Value::Null
    }
}

fn conditions(status: &Value) -> Value {
    let known = items(&status["conditions"])
        .iter()
        .filter(|one| CONDITIONS.contains(&text(&one["type"])));
    known
        .take(CONDITIONS.len())
        .map(|one| pick(one, &["type", "status", "reason", "message"]))
        .collect()
}

/// Returns the fields of an object that plans read, at their usual paths.
pub(crate) fn summarize(kind: OwnedKind, object: &Value) -> Value {
    let (metadata, spec, status) = (&object["metadata"], &object["spec"], &object["status"]);
    let mut summary = match kind {
        OwnedKind::Pod => pod(spec, status),
        OwnedKind::Service => json!({"spec": {
            "ports": [pick(&spec["ports"][0], &["port", "appProtocol"])], "clusterIPs": spec["clusterIPs"],
        }}),
        OwnedKind::Deployment => json!({
            "spec": {
                "replicas": spec["replicas"],
                "template": {"metadata": {"annotations": pick(&spec["template"]["metadata"]["annotations"], &RESTARTED_AT)}},
            },
            "status": pick(status, &["observedGeneration", "replicas", "updatedReplicas", "availableReplicas"]),
        }),
        OwnedKind::Gateway => json!({"status": {
            "addresses": [pick(&status["addresses"][0], &["value"])],
            "listeners": [{"conditions": conditions(&status["listeners"][0])}],
        }}),
        OwnedKind::HTTPRoute => {
            let parent = &status["parents"][0];
            json!({"status": {"parents": [{"controllerName": parent["controllerName"], "conditions": conditions(parent)}]}})
        }
        _ => json!({}),
    };
    summary["status"]["conditions"] = conditions(status);
    summary["metadata"] = pick(
        metadata,
        &["name", "uid", "resourceVersion", "generation", "deletionTimestamp"],
    );
    summary["metadata"]["labels"] = pick(&metadata["labels"], &[NAME_LABEL]);
    summary["metadata"]["annotations"] = pick(&metadata["annotations"], &[REVISION]);
    summary["metadata"]["ownerReferences"] =
        json!(owner_uid(object).map(|uid| [json!({"controller": true, "uid": uid})]));
    // The specs of pods and Jobs are never repaired.
    if !matches!(kind, OwnedKind::Pod | OwnedKind::Job) {
        summary[SPEC_HASH] = hash(spec).into();
    }
    drop_nulls(&mut summary);
    summary
}

fn pod(spec: &Value, status: &Value) -> Value {
    let mut ports = items(&spec["containers"])
        .iter()
        .flat_map(|container| items(&container["ports"]));
    let port = ports
        .find(|port| port["name"] == MAIN)
        .map(|port| pick(port, &["name", "containerPort"]));
    let container = |container: &Value| {
        let state = &container["state"];
        json!({"state": {
            "waiting": pick(&state["waiting"], &["message"]),
            "terminated": pick(&state["terminated"], &["exitCode", "reason"]),
        }})
    };
    json!({
        "spec": {"nodeName": spec["nodeName"], "hostNetwork": spec["hostNetwork"], "containers": port.map(|port| [json!({"ports": [port]})])},
        "status": {
            "phase": status["phase"], "reason": status["reason"], "podIPs": status["podIPs"],
            "containerStatuses": Value::from_iter(items(&status["containerStatuses"]).iter().map(container)),
        },
    })
}

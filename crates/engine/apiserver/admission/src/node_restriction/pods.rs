//! NodeRestriction for pods: a node may create only its mirror pods, and modify only the pods bound to it.

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::reject;
use crate::meta::name;
use crate::pod::{is_mirror, projections, service_account, uses_config_maps, uses_secrets, volumes};
use crate::{AdmissionError, Lookup, Operation, Outcome, Request};

pub(super) fn check<L: Lookup>(
    request: &Request<'_>,
    node: &str,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    match request.subresource {
        "" => whole(request, node, object, old, lookup),
        "status" => status(request, node, object, old),
        "eviction" => eviction(request, node, object, lookup),
        other => reject(format!(
            "unexpected pod subresource {}, only 'status' and 'eviction' are allowed",
            go_quoted(other)
        )),
    }
}

/// Returns true if the pod is bound to the node.
fn runs_on(pod: &Value, node: &str) -> bool {
    text(&pod["spec"]["nodeName"]) == node
}

fn whole<L: Lookup>(
    request: &Request<'_>,
    node: &str,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    let quoted_node = go_quoted(node);
    match request.operation {
        Operation::Create => create(node, object, lookup),
        Operation::Delete => {
            let found = match old {
                Some(old) => Some(old.clone()),
                None => lookup.get("", "pods", request.namespace, request.name)?,
            };
            let pod = found.ok_or_else(|| AdmissionError::not_found("", "pods", request.name))?;
            if runs_on(&pod, node) {
                return Ok(());
            }
            reject(format!(
                "node {quoted_node} can only delete pods with spec.nodeName set to itself"
            ))
        }
        Operation::Update => reject(format!(
            "unexpected operation \"{}\", node {quoted_node} can only create and delete mirror pods",
            request.operation.as_str()
        )),
    }
}

fn create<L: Lookup>(node: &str, pod: &Value, lookup: &L) -> Outcome<L::Error> {
    let who = go_quoted(node);
    if !is_mirror(pod) {
        return reject(format!(
            "pod does not have \"kubernetes.io/config.mirror\" annotation, node {who} can only create mirror pods"
        ));
    }
    if !runs_on(pod, node) {
        return reject(format!(
            "node {who} can only create pods with spec.nodeName set to itself"
        ));
    }
    let owner = match items(&pod["metadata"]["ownerReferences"]) {
        [] => {
            return reject(format!(
                "node {who} can only create pods with an owner reference set to itself"
            ));
        }
        [owner] => owner,
        _ => {
            return reject(format!(
                "node {who} can only create pods with a single owner reference set to itself"
            ));
        }
    };
    check_owner(node, owner, lookup)?;
    match api_reference(pod) {
        Some(resource) => reject(format!("node {who} can not create pods that reference {resource}")),
        None => Ok(()),
    }
}

/// Returns a kind of API object that the pod refers to. A node would gain access to that object through a mirror pod.
fn api_reference(pod: &Value) -> Option<&'static str> {
    const SOURCES: [(&str, &str); 4] = [
        ("csi", "csidrivers (via CSI volumes)"),
        ("glusterfs", "endpoints (via glusterFS volumes)"),
        ("persistentVolumeClaim", "persistentvolumeclaims"),
        ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ];
    const PROJECTIONS: [(&str, &str); 3] = [
        ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
        ("clusterTrustBundle", "clustertrustbundles"),
        ("podCertificate", "podcertificates"),
    ];
    let direct = [
        (!service_account(pod).is_empty(), "serviceaccounts"),
        (uses_secrets(pod), "secrets"),
        (uses_config_maps(pod), "configmaps"),
        (!items(&pod["spec"]["resourceClaims"]).is_empty(), "resourceclaims"),
    ];
    let sources =
        SOURCES.map(|(field, resource)| (volumes(pod).iter().any(|volume| !volume[field].is_null()), resource));
    let projected =
        PROJECTIONS.map(|(field, resource)| (projections(pod).any(|source| !source[field].is_null()), resource));
    let mut all = direct.into_iter().chain(sources).chain(projected);
    all.find_map(|(is_used, resource)| is_used.then_some(resource))
}

fn check_owner<L: Lookup>(node: &str, owner: &Value, lookup: &L) -> Outcome<L::Error> {
    let who = go_quoted(node);
    let [version, kind, named, uid] = ["apiVersion", "kind", "name", "uid"].map(|field| text(&owner[field]));
    if (version, kind, named) != ("v1", "Node", node) {
        return reject(format!(
            "node {who} can only create pods with an owner reference set to itself"
        ));
    }
    if owner["controller"] != true {
        return reject(format!(
            "node {who} can only create pods with a controller owner reference set to itself"
        ));
    }
    if owner["blockOwnerDeletion"] == true {
        return reject(format!(
            "node {who} must not set blockOwnerDeletion on an owner reference"
        ));
    }
    let Some(found) = lookup.get("", "nodes", "", node)? else {
        return Err(AdmissionError::not_found("", "nodes", node));
    };
    let known = text(&found["metadata"]["uid"]);
    if uid == known {
        return Ok(());
    }
    reject(format!("node {node} UID mismatch: expected {uid} got {known}"))
}

fn status<E>(request: &Request<'_>, node: &str, pod: &Value, old: Option<&Value>) -> Outcome<E> {
    let (Operation::Update, Some(old)) = (request.operation, old) else {
        return reject(format!("unexpected operation \"{}\"", request.operation.as_str()));
    };
    let who = go_quoted(node);
    if !runs_on(old, node) {
        return reject(format!(
            "node {who} can only update pod status for pods with spec.nodeName set to itself"
        ));
    }
    let labels = |pod: &'_ Value| pod["metadata"]["labels"].clone();
    if !fields(&labels(pod)).eq(fields(&labels(old))) {
        return reject(format!("node {who} cannot update labels through pod status"));
    }
    let claims = |pod: &Value| {
        let statuses = items(&pod["status"]["resourceClaimStatuses"]).iter();
        let each = statuses.map(|status| (status["name"].clone(), status["resourceClaimName"].clone()));
        each.collect::<Vec<(Value, Value)>>()
    };
    if claims(pod) != claims(old) {
        // The misspelling is upstream's.
        return reject(format!("node {who} cannot update resource claim statues"));
    }
    if pod["status"]["extendedResourceClaimStatus"] != old["status"]["extendedResourceClaimStatus"] {
        return reject(format!("node {who} cannot update extended resource claim status"));
    }
    Ok(())
}

fn eviction<L: Lookup>(request: &Request<'_>, node: &str, object: &Value, lookup: &L) -> Outcome<L::Error> {
    if request.operation != Operation::Create {
        return reject(format!("unexpected operation {}", request.operation.as_str()));
    }
    let pod = if request.name.is_empty() {
        name(object)
    } else {
        request.name
    };
    if pod.is_empty() {
        return reject("could not determine pod from request data");
    }
    let Some(found) = lookup.get("", "pods", request.namespace, pod)? else {
        return Err(AdmissionError::not_found("", "pods", pod));
    };
    if runs_on(&found, node) {
        return Ok(());
    }
    reject(format!(
        "node {node} can only evict pods with spec.nodeName set to itself"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::tests::rejection_for_node;
    use super::*;
    use crate::lookup::tests::{FakeStore, pods};
    use serde_json::json;

    fn stored() -> FakeStore {
        let pod = |name: &str, node: &str| {
            let metadata = json!({"name": name, "namespace": "n"});
            ("", "pods", json!({"metadata": metadata, "spec": {"nodeName": node}}))
        };
        let node = json!({"metadata": {"name": "m", "uid": "u"}});
        FakeStore::of(&[("", "nodes", node), pod("p", "m"), pod("far", "o")])
    }

    fn mirror() -> Value {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "m", "uid": "u", "controller": true});
        let annotations = json!({"kubernetes.io/config.mirror": "x"});
        json!({"metadata": {"annotations": annotations, "ownerReferences": [owner]}, "spec": {"nodeName": "m"}})
    }

    #[test]
    fn node_may_create_only_its_own_mirror_pods() {
        let of = |path: &str, value: Value| {
            let mut pod = mirror();
            if let Some(field) = pod.pointer_mut(path) {
                *field = value;
            } else {
                pod["spec"][path] = value;
            }
            rejection_for_node(pods(Operation::Create, ""), &pod, None, &stored())
        };
        let table = [
            ("/spec/nodeName", json!("m"), ""),
            (
                "/metadata/annotations",
                json!({}),
                "pod does not have \"kubernetes.io/config.mirror\" annotation, node \"m\" can only create mirror pods",
            ),
            (
                "/spec/nodeName",
                json!("o"),
                "node \"m\" can only create pods with spec.nodeName set to itself",
            ),
            (
                "/metadata/ownerReferences",
                json!([]),
                "node \"m\" can only create pods with an owner reference set to itself",
            ),
            (
                "/metadata/ownerReferences",
                json!([1, 2]),
                "node \"m\" can only create pods with a single owner reference set to itself",
            ),
            (
                "/metadata/ownerReferences/0/name",
                json!("o"),
                "node \"m\" can only create pods with an owner reference set to itself",
            ),
            (
                "/metadata/ownerReferences/0/controller",
                json!(null),
                "node \"m\" can only create pods with a controller owner reference set to itself",
            ),
            (
                "/metadata/ownerReferences/0/uid",
                json!("w"),
                "node m UID mismatch: expected w got u",
            ),
            (
                "serviceAccountName",
                json!("s"),
                "node \"m\" can not create pods that reference serviceaccounts",
            ),
            (
                "resourceClaims",
                json!([{"name": "c"}]),
                "node \"m\" can not create pods that reference resourceclaims",
            ),
            (
                "volumes",
                json!([{"ephemeral": {}}]),
                "node \"m\" can not create pods that reference persistentvolumeclaims (via ephemeral volumes)",
            ),
            (
                "volumes",
                json!([{"secret": {"secretName": "s"}}]),
                "node \"m\" can not create pods that reference secrets",
            ),
            (
                "volumes",
                json!([{"configMap": {"name": "s"}}]),
                "node \"m\" can not create pods that reference configmaps",
            ),
            (
                "volumes",
                json!([{"persistentVolumeClaim": {"claimName": "s"}}]),
                "node \"m\" can not create pods that reference persistentvolumeclaims",
            ),
        ];
        for (path, value, expected) in table {
            assert_eq!(of(path, value), expected, "{path}");
        }
    }

    #[test]
    fn node_may_delete_and_evict_only_its_pods() {
        let of = |operation, subresource: &str, name: &str| {
            let mut write = pods(operation, subresource);
            write.name = name;
            rejection_for_node(write, &json!({}), None, &stored())
        };
        assert_eq!(of(Operation::Delete, "", "p"), "");
        assert_eq!(
            of(Operation::Delete, "", "far"),
            "node \"m\" can only delete pods with spec.nodeName set to itself"
        );
        assert_eq!(of(Operation::Delete, "", "gone"), "no /pods gone");
        assert_eq!(of(Operation::Create, "eviction", "p"), "");
        assert_eq!(
            of(Operation::Create, "eviction", "far"),
            "node m can only evict pods with spec.nodeName set to itself"
        );
        assert_eq!(
            of(Operation::Update, "", "p"),
            "unexpected operation \"UPDATE\", node \"m\" can only create and delete mirror pods"
        );
        assert_eq!(
            of(Operation::Update, "resize", "p"),
            "unexpected pod subresource \"resize\", only 'status' and 'eviction' are allowed"
        );
    }

    #[test]
    fn node_may_update_status_only_of_its_pods() {
        let of =
            |old: Value, new: Value| rejection_for_node(pods(Operation::Update, "status"), &new, Some(&old), &stored());
        let here = json!({"spec": {"nodeName": "m"}});
        assert_eq!(of(here.clone(), json!({"status": {"phase": "Running"}})), "");
        assert_eq!(
            of(json!({"spec": {"nodeName": "o"}}), here.clone()),
            "node \"m\" can only update pod status for pods with spec.nodeName set to itself"
        );
        assert_eq!(
            of(here.clone(), json!({"metadata": {"labels": {"a": "b"}}})),
            "node \"m\" cannot update labels through pod status"
        );
        assert_eq!(
            of(here, json!({"status": {"resourceClaimStatuses": [{"name": "c"}]}})),
            "node \"m\" cannot update resource claim statues"
        );
    }
}

//! NodeRestriction for PodCertificateRequests: a node may request only the certificates of its own pods. Signers rely on
//! the identities in a request.

use engenho_apimachinery::json::{text, uid};
use engenho_apimachinery::quote::go_quoted;
use engenho_features::KubernetesVersion;
use serde_json::Value;

use super::{node, reject};
use crate::certificates::{GROUP, POD_REQUESTS};
use crate::pod::{is_mirror, projections};
use crate::{AdmissionError, Attributes, Authorization, Lookup, Operation, Outcome, Request};

pub(super) fn check<L: Lookup>(request: &Request<'_>, node: &str, object: &Value, lookup: &L) -> Outcome<L::Error> {
    if request.operation != Operation::Create {
        return reject(format!("unexpected operation {}", request.operation.as_str()));
    }
    if !request.subresource.is_empty() {
        return reject(format!("unexpected subresource {}", request.subresource));
    }
    let spec = &object["spec"];
    let quoted = |field: &str| go_quoted(text(&spec[field]));
    if spec["nodeName"] != node {
        return reject(format!(
            "PodCertificateRequest.Spec.NodeName={}, which is not the requesting node {}",
            quoted("nodeName"),
            go_quoted(node)
        ));
    }
    let pod_name = shown_pod(request, spec);
    let of_pod = |fault: String| reject(format!("PodCertificateRequest for pod {pod_name} {fault}"));
    let stored = existing(lookup, "nodes", "", node)?;
    if spec["nodeUID"] != uid(&stored) {
        return of_pod(format!(
            "names node UID {}, inconsistent with the running node ({})",
            quoted("nodeUID"),
            go_quoted(uid(&stored))
        ));
    }
    let pod = existing(lookup, "pods", request.namespace, text(&spec["podName"]))?;
    if spec["podUID"] != uid(&pod) {
        return of_pod(format!(
            "contains pod UID ({}) which differs from running pod {}",
            quoted("podUID"),
            go_quoted(uid(&pod))
        ));
    }
    if pod["spec"]["nodeName"] != node {
        let node = go_quoted(node);
        return reject(format!(
            "pod {pod_name} is not running on node {node} named in the PodCertificateRequest"
        ));
    }
    if is_mirror(&pod) {
        return reject(format!("pod {pod_name} is a mirror pod"));
    }
    let account = text(&pod["spec"]["serviceAccountName"]);
    if text(&spec["serviceAccountName"]) != account {
        return of_pod(format!(
            "contains serviceAccountName ({}) that differs from running pod ({})",
            quoted("serviceAccountName"),
            go_quoted(account)
        ));
    }
    let account = existing(lookup, "serviceaccounts", request.namespace, account)?;
    if spec["serviceAccountUID"] != uid(&account) {
        return of_pod(format!(
            "names service account UID {}, which differs from the running service account ({})",
            quoted("serviceAccountUID"),
            go_quoted(uid(&account))
        ));
    }
    Ok(())
}

/// Returns the authorization check for a signer that the pod does not refer to. Kubernetes 1.36 has none.
pub(crate) fn signer<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    lookup: &L,
) -> Result<Option<Authorization>, AdmissionError<L::Error>> {
    let is_checked = request.gates.features.version() > KubernetesVersion::V1_36;
    if !is_checked || !request.creates(GROUP, POD_REQUESTS) || node(request).is_none() {
        return Ok(None);
    }
    let spec = &object["spec"];
    let signer = text(&spec["signerName"]);
    let pod = existing(lookup, "pods", request.namespace, text(&spec["podName"]))?;
    if projections(&pod).any(|source| source["podCertificate"]["signerName"] == signer) {
        return Ok(None);
    }
    let asked = Attributes {
        verb: "request-serviceaccounts-podcertificate-signer".to_owned(),
        group: GROUP.to_owned(),
        // In RBAC, a slash would begin a subresource.
        resource: signer.replace('/', ":"),
        namespace: request.namespace.to_owned(),
        name: text(&spec["serviceAccountName"]).to_owned(),
    };
    Ok(Some(Authorization {
        any_of: vec![asked],
        refusal: format!(
            "pod {} does not mount a podCertificate projected volume for signer {}",
            shown_pod(request, spec),
            go_quoted(signer)
        ),
    }))
}

fn shown_pod(request: &Request<'_>, spec: &Value) -> String {
    go_quoted(&format!("{}/{}", request.namespace, text(&spec["podName"])))
}

fn existing<L: Lookup>(
    lookup: &L,
    plural: &str,
    namespace: &str,
    name: &str,
) -> Result<Value, AdmissionError<L::Error>> {
    let found = lookup.get("", plural, namespace, name)?;
    found.ok_or_else(|| AdmissionError::not_found("", plural, name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::lookup::tests::{FakeStore, request};
    use crate::node_restriction::tests::rejection_for_node;

    fn stored() -> FakeStore {
        let object =
            |namespace: &str, name: &str| json!({"metadata": {"namespace": namespace, "name": name, "uid": name}});
        let pod = |name: &str, node: &str| {
            let mut pod = object("n", name);
            pod["spec"] = json!({"nodeName": node, "serviceAccountName": "robot"});
            pod
        };
        let mut mirror = pod("mirror", "m");
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
        FakeStore::of(&[
            ("", "nodes", object("", "m")),
            ("", "serviceaccounts", object("n", "robot")),
            ("", "serviceaccounts", object("n", "admin")),
            ("", "pods", pod("p", "m")),
            ("", "pods", pod("far", "o")),
            ("", "pods", mirror),
        ])
    }

    fn refusal(operation: Operation, changes: &[(&str, &str)]) -> String {
        let mut spec = json!({
            "nodeName": "m", "nodeUID": "m", "podName": "p", "podUID": "p",
            "serviceAccountName": "robot", "serviceAccountUID": "robot",
        });
        for (field, value) in changes {
            spec[*field] = (*value).into();
        }
        let mut write = request(operation, GROUP, POD_REQUESTS);
        write.namespace = "n";
        rejection_for_node(write, &json!({"spec": spec}), None, &stored())
    }

    #[test]
    fn every_identity_must_match_a_pod_of_the_node() {
        assert_eq!(refusal(Operation::Create, &[]), "");
        let cases: [(&[(&str, &str)], &str); 8] = [
            (&[("nodeName", "o")], "which is not the requesting node \"m\""),
            (&[("nodeUID", "old")], "names node UID \"old\""),
            (&[("podName", "none")], "no /pods none"),
            (&[("podUID", "old")], "contains pod UID (\"old\")"),
            (
                &[("podName", "far"), ("podUID", "far")],
                "pod \"n/far\" is not running on node \"m\"",
            ),
            (&[("podName", "mirror"), ("podUID", "mirror")], "is a mirror pod"),
            (
                &[("serviceAccountName", "admin"), ("serviceAccountUID", "admin")],
                "contains serviceAccountName (\"admin\")",
            ),
            (&[("serviceAccountUID", "old")], "names service account UID \"old\""),
        ];
        for (changes, expected) in cases {
            let found = refusal(Operation::Create, changes);
            assert!(found.contains(expected), "{changes:?}: {found}");
        }
    }

    #[test]
    fn node_cannot_change_or_delete_a_request() {
        assert_eq!(refusal(Operation::Update, &[]), "unexpected operation UPDATE");
        assert_eq!(refusal(Operation::Delete, &[]), "unexpected operation DELETE");
    }
}

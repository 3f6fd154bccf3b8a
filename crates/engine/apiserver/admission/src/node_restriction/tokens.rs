//! NodeRestriction for TokenRequests: a node may request only the service account tokens that its pods need.

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::{node, reject};
use crate::limit_ranger::joined;
use crate::meta::name;
use crate::pod::{projections, volumes};
use crate::{AdmissionError, Attributes, Authorization, Lookup, Operation, Outcome, Request};

/// Returns true for a TokenRequest.
fn is_token(request: &Request<'_>) -> bool {
    request.concerns("", "serviceaccounts") && request.subresource == "token" && request.operation == Operation::Create
}

pub(super) fn check<L: Lookup>(request: &Request<'_>, node: &str, object: &Value, lookup: &L) -> Outcome<L::Error> {
    if is_token(request) {
        bound_pod(request, node, object, lookup)?;
        requested_audience(object)?;
    }
    Ok(())
}

/// Returns the pod that the token is bound to, after checking that it runs on the node.
fn bound_pod<L: Lookup>(
    request: &Request<'_>,
    node: &str,
    object: &Value,
    lookup: &L,
) -> Result<Value, AdmissionError<L::Error>> {
    let reference = &object["spec"]["boundObjectRef"];
    let [version, kind, named, uid] = ["apiVersion", "kind", "name", "uid"].map(|field| text(&reference[field]));
    if (version, kind) != ("v1", "Pod") || named.is_empty() {
        return reject("node requested token not bound to a pod");
    }
    if uid.is_empty() {
        return reject("node requested token with a pod binding without a uid");
    }
    let Some(pod) = lookup.get("", "pods", request.namespace, named)? else {
        return Err(AdmissionError::not_found("", "pods", named));
    };
    if uid != text(&pod["metadata"]["uid"]) {
        return reject(format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
             been deleted and then recreated"
        ));
    }
    if text(&pod["spec"]["nodeName"]) != node {
        return reject("node requested token bound to a pod scheduled on a different node");
    }
    Ok(pod)
}

/// Returns the requested audience, which is empty for the API server's own.
fn requested_audience<E>(object: &Value) -> Result<&str, AdmissionError<E>> {
    match items(&object["spec"]["audiences"]) {
        [] => Ok(""),
        [one] => Ok(text(one)),
        _ => reject("node may only request 0 or 1 audiences"),
    }
}

/// Returns the authorization check for an audience that the pod does not refer to.
pub(crate) fn audience<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    lookup: &L,
) -> Result<Option<Authorization>, AdmissionError<L::Error>> {
    let Some(node) = node(request).filter(|_| is_token(request)) else {
        return Ok(None);
    };
    let pod = bound_pod(request, node, object, lookup)?;
    let audience = requested_audience(object)?;
    if names_audience(request.namespace, &pod, audience, lookup)? {
        return Ok(None);
    }
    let asked = Attributes {
        verb: "request-serviceaccounts-token-audience".to_owned(),
        group: String::new(),
        resource: audience.to_owned(),
        namespace: request.namespace.to_owned(),
        name: request.name.to_owned(),
    };
    Ok(Some(Authorization {
        any_of: vec![asked],
        refusal: format!(
            "audience {} not found in pod spec volume, {} is not authorized to request tokens for this audience",
            go_quoted(audience),
            request.user
        ),
    }))
}

/// Returns true if a projected volume of the pod, or the CSI driver of one of its volumes, needs a token for this
/// audience. Otherwise, a missing claim, volume or CSIDriver is the reason for a rejection.
fn names_audience<L: Lookup>(
    namespace: &str,
    pod: &Value,
    audience: &str,
    lookup: &L,
) -> Result<bool, AdmissionError<L::Error>> {
    let projected = |source: &Value| {
        let token = &source["serviceAccountToken"];
        !token.is_null() && text(&token["audience"]) == audience
    };
    if projections(pod).any(projected) {
        return Ok(true);
    }
    let mut missing = Vec::new();
    for volume in volumes(pod) {
        let driver = csi_driver(namespace, pod, volume, lookup, &mut missing)?;
        let mut requests = items(&driver["spec"]["tokenRequests"]).iter();
        if requests.any(|request| text(&request["audience"]) == audience) {
            return Ok(true);
        }
    }
    if missing.is_empty() {
        return Ok(false);
    }
    let reasons = joined(missing);
    reject(format!("error validating audience {}: {reasons}", go_quoted(audience)))
}

/// Returns the CSIDriver of a pod's volume, or null. An object on the way that does not exist is added to `missing`.
fn csi_driver<L: Lookup>(
    namespace: &str,
    pod: &Value,
    volume: &Value,
    lookup: &L,
    missing: &mut Vec<String>,
) -> Result<Value, L::Error> {
    let mut get = |group: &str, singular: &str, namespace: &str, name: &str| {
        let found = lookup.get(group, &format!("{singular}s"), namespace, name)?;
        if found.is_none() {
            let dot = if group.is_empty() { "" } else { "." };
            missing.push(format!("{singular}{dot}{group} {} not found", go_quoted(name)));
        }
        Ok(found.unwrap_or_default())
    };
    let claim = if volume["ephemeral"]["volumeClaimTemplate"].is_null() {
        text(&volume["persistentVolumeClaim"]["claimName"]).to_owned()
    } else {
        format!("{}-{}", name(pod), text(&volume["name"]))
    };
    let mut driver = text(&volume["csi"]["driver"]).to_owned();
    if !claim.is_empty() {
        let claim: Value = get("", "persistentvolumeclaim", namespace, &claim)?;
        if !claim.is_null() {
            let bound = get("", "persistentvolume", "", text(&claim["spec"]["volumeName"]))?;
            text(&bound["spec"]["csi"]["driver"]).clone_into(&mut driver);
        }
    }
    if driver.is_empty() {
        return Ok(Value::Null);
    }
    get("storage.k8s.io", "csidriver", "", &driver)
}

#[cfg(test)]
mod tests {
    use super::super::tests::rejection_for_node;
    use super::*;
    use crate::lookup::tests::{FakeStore, rejection, request};
    use serde_json::json;

    fn stored() -> FakeStore {
        let pod = |name: &str, node: &str, volumes: Value| {
            let metadata = json!({"name": name, "namespace": "n", "uid": "u"});
            (
                "",
                "pods",
                json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": volumes}}),
            )
        };
        let projected = json!({"projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}]}});
        let claimed = json!({"persistentVolumeClaim": {"claimName": "c"}});
        let claim = json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {"volumeName": "v"}});
        let volume = json!({"metadata": {"name": "v"}, "spec": {"csi": {"driver": "d"}}});
        let driver = json!({"metadata": {"name": "d"}, "spec": {"tokenRequests": [{"audience": "cloud"}]}});
        FakeStore::of(&[
            pod("p", "m", json!([projected, claimed])),
            pod("far", "o", json!([])),
            pod(
                "broken",
                "m",
                json!([{"csi": {"driver": "x"}}, {"persistentVolumeClaim": {"claimName": "y"}}, claimed]),
            ),
            ("", "persistentvolumeclaims", claim),
            ("", "persistentvolumes", volume),
            ("storage.k8s.io", "csidrivers", driver),
        ])
    }

    fn token_for<'a>() -> Request<'a> {
        Request {
            namespace: "n",
            name: "bot",
            subresource: "token",
            ..request(Operation::Create, "", "serviceaccounts")
        }
    }

    fn token(pod: &str, uid: &str, audiences: Value) -> Value {
        let reference = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid});
        json!({"spec": {"boundObjectRef": reference, "audiences": audiences}})
    }

    #[test]
    fn token_must_be_bound_to_pod_on_node() {
        let of = |token: Value| rejection_for_node(token_for(), &token, None, &stored());
        assert_eq!(of(token("p", "u", json!([]))), "");
        assert_eq!(of(json!({"spec": {}})), "node requested token not bound to a pod");
        assert_eq!(
            of(token("p", "", json!([]))),
            "node requested token with a pod binding without a uid"
        );
        assert_eq!(of(token("gone", "u", json!([]))), "no /pods gone");
        assert!(of(token("p", "w", json!([]))).starts_with("the UID in the bound object reference (w) does not match"));
        assert_eq!(
            of(token("far", "u", json!([]))),
            "node requested token bound to a pod scheduled on a different node"
        );
        assert_eq!(
            of(token("p", "u", json!(["a", "b"]))),
            "node may only request 0 or 1 audiences"
        );
    }

    #[test]
    fn audience_not_in_pod_spec_requires_authorization() {
        let groups = ["system:nodes".to_owned()];
        let asked = |user: &str, audiences: Value| {
            let request = Request {
                user,
                groups: &groups,
                ..token_for()
            };
            audience(&request, &token("p", "u", audiences), &stored()).unwrap()
        };
        let node = "system:node:m";
        assert_eq!(asked(node, json!(["vault"])), None);
        assert_eq!(asked(node, json!(["cloud"])), None);
        assert_eq!(asked("jane", json!(["other"])), None);
        let right = asked(node, json!(["other"])).unwrap();
        assert_eq!(
            right.refusal,
            "audience \"other\" not found in pod spec volume, system:node:m is not authorized to request tokens for \
             this audience"
        );
        let [only] = right.any_of.as_slice() else { panic!() };
        assert_eq!((&*only.resource, &*only.namespace, &*only.name), ("other", "n", "bot"));
        let request = Request {
            user: node,
            groups: &groups,
            ..token_for()
        };
        let far = token("far", "u", json!(["other"]));
        assert!(!rejection(audience(&request, &far, &stored())).is_empty());
        let broken = |name: &str| rejection(audience(&request, &token("broken", "u", json!([name])), &stored()));
        assert_eq!(broken("cloud"), "");
        assert_eq!(
            broken("other"),
            r#"error validating audience "other": [csidriver.storage.k8s.io "x" not found, persistentvolumeclaim "y" not found]"#
        );
    }
}

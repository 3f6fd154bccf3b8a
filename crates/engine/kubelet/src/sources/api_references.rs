//! References from a static pod to API objects (`PreventStaticPodAPIReferences`).

use engenho_podspec::is_static;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

/// Volume types that need an API object, with upstream's name for it.
const VOLUMES: [(&str, &str); 4] = [
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
];
/// The same for the sources of a projected volume.
const PROJECTIONS: [(&str, &str); 3] = [
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

/// Returns the first resource that a pod spec refers to, in upstream's order.
pub(super) fn first(spec: &Value) -> Option<&'static str> {
    let has_account = is_named(&spec["serviceAccountName"]) || is_named(&spec["serviceAccount"]);
    let has_secret = uses(spec, "secret")
        || items(&spec["imagePullSecrets"]).any(|secret| is_named(&secret["name"]))
        || items(&spec["volumes"]).any(has_credentials);
    let of_pod = [
        (has_account, "serviceaccounts"),
        (has_secret, "secrets"),
        (uses(spec, "configMap"), "configmaps"),
        (items(&spec["resourceClaims"]).next().is_some(), "resourceclaims"),
    ];
    let found = of_pod
        .into_iter()
        .find_map(|(is_used, resource)| is_used.then_some(resource));
    found.or_else(|| items(&spec["volumes"]).find_map(of_volume))
}

/// Like [`first`], for a decoded pod. Returns `None` if it is not static.
pub(crate) fn of_static_pod(pod: &Pod) -> Option<&'static str> {
    let spec = pod.spec.as_ref().filter(|_| is_static(pod))?;
    first(&serde_json::to_value(spec).ok()?)
}

fn of_volume(volume: &Value) -> Option<&'static str> {
    let mut projections = items(&volume["projected"]["sources"]);
    lookup(volume, &VOLUMES).or_else(|| projections.find_map(|source| lookup(source, &PROJECTIONS)))
}

fn lookup(source: &Value, table: &[(&str, &'static str)]) -> Option<&'static str> {
    table
        .iter()
        .find_map(|&(field, resource)| source[field].is_object().then_some(resource))
}

/// Returns true if a variable or a volume comes from a `secret`, or from a `configMap`.
fn uses(spec: &Value, kind: &str) -> bool {
    let (whole, key) = (format!("{kind}Ref"), format!("{kind}KeyRef"));
    let in_env = |container: &Value| {
        items(&container["envFrom"]).any(|from| from[whole.as_str()].is_object())
            || items(&container["env"]).any(|variable| variable["valueFrom"][key.as_str()].is_object())
    };
    let in_volume = |volume: &Value| {
        volume[kind].is_object() || items(&volume["projected"]["sources"]).any(|source| source[kind].is_object())
    };
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    lists.into_iter().flat_map(|list| items(&spec[list])).any(in_env) || items(&spec["volumes"]).any(in_volume)
}

/// Returns true if a volume's driver takes its credentials from a Secret.
fn has_credentials(volume: &Value) -> bool {
    let mut sources = volume.as_object().into_iter().flat_map(|fields| fields.values());
    sources.any(|source| {
        is_named(&source["secretName"])
            || is_named(&source["secretRef"]["name"])
            || is_named(&source["nodePublishSecretRef"]["name"])
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_named(name: &Value) -> bool {
    name.as_str().is_some_and(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn api_references_have_upstreams_names() {
        let token = json!({"projected": {"sources": [{"downwardAPI": {}}, {"serviceAccountToken": {}}]}});
        let env = json!({"env": [{"valueFrom": {"configMapKeyRef": {"name": "a"}}}]});
        for (spec, expected) in [
            (json!({"volumes": [{"name": "secret", "hostPath": {}}]}), None),
            (json!({"initContainers": [env]}), Some("configmaps")),
            (
                json!({"volumes": [{"rbd": {"secretRef": {"name": "a"}}}]}),
                Some("secrets"),
            ),
            (json!({"volumes": [{"csi": {}}]}), Some("csidrivers (via CSI volumes)")),
            (
                json!({"volumes": [token]}),
                Some("serviceaccounts (via projected volumes)"),
            ),
        ] {
            assert_eq!(first(&spec), expected, "{spec}");
        }
    }
}

//! Accessors for a pod's containers, volumes and references to other objects.

use engenho_apimachinery::json::{items, text};
use serde_json::Value;

use crate::meta::annotation;

/// The container lists of a pod.
const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
/// Volume sources that can refer to a Secret, each with the path of the Secret's name within the source.
const VOLUME_SECRETS: [(&str, &[&str]); 10] = [
    ("azureFile", &["secretName"]),
    ("cephfs", &["secretRef", "name"]),
    ("cinder", &["secretRef", "name"]),
    ("flexVolume", &["secretRef", "name"]),
    ("rbd", &["secretRef", "name"]),
    ("secret", &["secretName"]),
    ("scaleIO", &["secretRef", "name"]),
    ("iscsi", &["secretRef", "name"]),
    ("storageos", &["secretRef", "name"]),
    ("csi", &["nodePublishSecretRef", "name"]),
];

/// Returns true for the mirror pod of a static pod.
pub(crate) fn is_mirror(pod: &Value) -> bool {
    annotation(pod, "kubernetes.io/config.mirror").is_some()
}

/// Iterates over the init, regular and ephemeral containers of a pod.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    CONTAINERS.into_iter().flat_map(|list| items(&pod["spec"][list]))
}

/// Returns the volumes of a pod.
pub(crate) fn volumes(pod: &Value) -> &[Value] {
    items(&pod["spec"]["volumes"])
}

/// Iterates over the sources of all projected volumes of a pod.
pub(crate) fn projections(pod: &Value) -> impl Iterator<Item = &Value> {
    volumes(pod)
        .iter()
        .flat_map(|volume| items(&volume["projected"]["sources"]))
}

/// Returns `serviceAccountName`, or else the deprecated `serviceAccount`.
pub(crate) fn service_account(pod: &Value) -> &str {
    match text(&pod["spec"]["serviceAccountName"]) {
        "" => text(&pod["spec"]["serviceAccount"]),
        name => name,
    }
}

/// Returns true if the pod refers to a Secret anywhere.
pub(crate) fn uses_secrets(pod: &Value) -> bool {
    let in_volume = |volume: &Value| {
        VOLUME_SECRETS.iter().any(|(kind, path)| {
            let found = path.iter().fold(&volume[*kind], |value, field| &value[*field]);
            // A Secret volume counts even if its name is empty.
            !text(found).is_empty() || (*kind == "secret" && !volume["secret"].is_null())
        })
    };
    !items(&pod["spec"]["imagePullSecrets"]).is_empty()
        || containers(pod).any(|container| has_env_source(container, "secretKeyRef", "secretRef"))
        || volumes(pod).iter().any(in_volume)
        || projections(pod).any(|source| !source["secret"].is_null())
}

/// Returns true if the pod refers to a ConfigMap anywhere.
pub(crate) fn uses_config_maps(pod: &Value) -> bool {
    containers(pod).any(|container| has_env_source(container, "configMapKeyRef", "configMapRef"))
        || volumes(pod).iter().any(|volume| !volume["configMap"].is_null())
        || projections(pod).any(|source| !source["configMap"].is_null())
}

/// Returns true if a container has an `env` source named `key` or an `envFrom` source named `whole`.
fn has_env_source(container: &Value, key: &str, whole: &str) -> bool {
    items(&container["env"])
        .iter()
        .any(|variable| !variable["valueFrom"][key].is_null())
        || items(&container["envFrom"])
            .iter()
            .any(|source| !source[whole].is_null())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secret_and_config_map_references_are_found_in_all_fields() {
        let secrets = [
            json!({"imagePullSecrets": [{"name": "s"}]}),
            json!({"ephemeralContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s"}}}]}]}),
            json!({"initContainers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]}),
            json!({"volumes": [{"secret": {}}]}),
            json!({"volumes": [{"projected": {"sources": [{"secret": {"name": "s"}}]}}]}),
            json!({"volumes": [{"csi": {"driver": "d", "nodePublishSecretRef": {"name": "s"}}}]}),
            json!({"volumes": [{"azureFile": {"secretName": "s"}}]}),
        ];
        for spec in secrets {
            assert!(uses_secrets(&json!({"spec": spec})), "{spec}");
            assert!(!uses_config_maps(&json!({"spec": spec})), "{spec}");
        }
        let config_maps = [
            json!({"containers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "c"}}}]}]}),
            json!({"containers": [{"envFrom": [{"configMapRef": {"name": "c"}}]}]}),
            json!({"volumes": [{"configMap": {"name": "c"}}]}),
            json!({"volumes": [{"projected": {"sources": [{"configMap": {"name": "c"}}]}}]}),
        ];
        for spec in config_maps {
            assert!(uses_config_maps(&json!({"spec": spec})), "{spec}");
            assert!(!uses_secrets(&json!({"spec": spec})), "{spec}");
        }
        let neither = json!({"spec": {"volumes": [{"csi": {"driver": "d"}}, {"emptyDir": {}}]}});
        assert!(!uses_secrets(&neither) && !uses_config_maps(&neither));
    }
}

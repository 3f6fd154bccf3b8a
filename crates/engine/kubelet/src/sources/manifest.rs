//! A manifest on the disk as a pod, with all that the API server would have filled in.

use engenho_catalog::Catalog;
use engenho_patch::defaults;
use engenho_podspec::CONFIG_SOURCE;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Which version of a manifest a pod was made from.
pub(crate) const HASH: &str = "kubernetes.io/config.hash";
/// Length of an uid made from a hash.
const UID_DIGITS: usize = 32;

/// What is wrong with a manifest.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("it is neither YAML nor JSON: {0}")]
    Syntax(String),
    #[error("it is no v1 Pod, but {0}")]
    Kind(String),
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("it doesn't read as a Pod: {0}")]
    Fields(String),
}

/// Reads a pod. The same manifest gives the same uid on the same node.
pub(super) fn read(bytes: &[u8], node: &str) -> Result<Pod, ManifestError> {
    let decoded = engenho_yaml::decode(bytes).map_err(|error| ManifestError::Syntax(error.to_string()))?;
    let mut value = decoded.value;
    let kind = |field: &str| value[field].as_str().unwrap_or("nothing").to_owned();
    if (kind("apiVersion").as_str(), kind("kind").as_str()) != ("v1", "Pod") {
        return Err(ManifestError::Kind(format!("{} {}", kind("apiVersion"), kind("kind"))));
    }
    if value["metadata"]["name"].as_str().is_none_or(str::is_empty) {
        return Err(ManifestError::Missing("metadata.name"));
    }
    if value["spec"]["containers"].as_array().is_none_or(Vec::is_empty) {
        return Err(ManifestError::Missing("containers in its spec"));
    }
    if let Some(schema) = Catalog::builtin().schema("", "v1", "Pod") {
        defaults::apply(&mut value, &schema);
    }
    engenho_defaults::apply("", "v1", "pods", &mut value);
    if let Value::Object(fields) = &mut value {
        fields.remove("status");
    }
    let digest = Sha256::new()
        .chain_update(node)
        .chain_update([0])
        .chain_update(value.to_string())
        .finalize();
    let mut hash = data_encoding::HEXLOWER.encode(&digest);
    hash.truncate(UID_DIGITS);
    value["spec"]["nodeName"] = json!(node);
    let mut pod: Pod = serde_json::from_value(value).map_err(|error| ManifestError::Fields(error.to_string()))?;
    let metadata = &mut pod.metadata;
    // The name has the node's in it, since other nodes may have the same manifest.
    metadata.name = metadata.name.take().map(|name| format!("{name}-{node}").to_lowercase());
    metadata.namespace.get_or_insert_with(|| "default".to_owned());
    metadata.uid = Some(hash.clone());
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(CONFIG_SOURCE.to_owned(), "file".to_owned());
    annotations.insert(HASH.to_owned(), hash);
    // It stays whatever taints the node gets.
    let tolerations = pod.spec.get_or_insert_default().tolerations.get_or_insert_default();
    tolerations.push(Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    });
    Ok(pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\nspec:\n  containers:\n  - name: web\n    \
                            image: busybox\n";

    #[test]
    fn a_manifest_becomes_a_whole_pod() {
        let pod = read(MANIFEST.as_bytes(), "n1").unwrap();
        let spec = pod.spec.as_ref().unwrap();
        assert_eq!(pod.metadata.name.as_deref(), Some("web-n1"));
        assert_eq!(spec.restart_policy.as_deref(), Some("Always"));
        assert_eq!(spec.containers[0].image_pull_policy.as_deref(), Some("Always"));
        assert_eq!(
            spec.containers[0].termination_message_path.as_deref(),
            Some("/dev/termination-log")
        );
        assert!(engenho_podspec::is_static(&pod));
        let uid = |text: &str, node: &str| read(text.as_bytes(), node).unwrap().metadata.uid;
        assert_eq!(uid(MANIFEST, "n1"), pod.metadata.uid);
        assert_ne!(uid(MANIFEST, "n2"), pod.metadata.uid);
        assert_ne!(uid(&MANIFEST.replace("busybox", "other"), "n1"), pod.metadata.uid);
    }

    #[test]
    fn what_is_no_pod_is_told() {
        let problem = |text: &str| read(text.as_bytes(), "n").unwrap_err();
        assert_eq!(problem("kind: Pod"), ManifestError::Kind("nothing Pod".to_owned()));
        assert_eq!(
            problem("apiVersion: v1\nkind: Pod"),
            ManifestError::Missing("metadata.name")
        );
        assert!(matches!(problem("a: ["), ManifestError::Syntax(_)));
        let empty = MANIFEST.split("\n  - name").next().unwrap().to_owned() + " []\n";
        assert_eq!(problem(&empty), ManifestError::Missing("containers in its spec"));
    }
}

//! Decoding of static pod manifests, with the defaults that the API server would apply.

use engenho_catalog::Catalog;
use engenho_client::typed::Kind;
use engenho_defaults::Defaulter;
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_patch::defaults;
use engenho_podspec::CONFIG_SOURCE;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::api_references;
use crate::mirror_pods::HASH;

/// Number of hex digits of the hash that form the UID.
const UID_DIGITS: usize = 32;
/// The version whose defaults are hashed, whatever the cluster's version: a new UID would restart the pod.
const HASHED: Features = Features::for_version(KubernetesVersion::V1_34);

/// An invalid static pod manifest.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("invalid YAML or JSON: {0}")]
    Syntax(String),
    #[error("expected a v1 Pod, found {0}")]
    Kind(String),
    #[error("missing {0}")]
    Missing(&'static str),
    #[error("failed to decode the Pod: {0}")]
    Fields(String),
    #[error("static pods may not reference {0}")]
    ApiReference(&'static str),
}

/// Decodes a static pod. The UID is a hash of the manifest and the node name.
pub(super) fn read(bytes: &[u8], node: &str, features: Features) -> Result<Pod, ManifestError> {
    let decoded = engenho_yaml::decode(bytes).map_err(|error| ManifestError::Syntax(error.without_values()))?;
    let mut value = decoded.value;
    let kind = |field: &str| value[field].as_str().unwrap_or("<none>").to_owned();
    if (kind("apiVersion").as_str(), kind("kind").as_str()) != ("v1", "Pod") {
        return Err(ManifestError::Kind(format!("{} {}", kind("apiVersion"), kind("kind"))));
    }
    if value["metadata"]["name"].as_str().is_none_or(str::is_empty) {
        return Err(ManifestError::Missing("metadata.name"));
    }
    if value["spec"]["containers"].as_array().is_none_or(Vec::is_empty) {
        return Err(ManifestError::Missing("spec.containers"));
    }
    apply_defaults(&mut value, HASHED);
    let digest = Sha256::new()
        .chain_update(node)
        .chain_update([0])
        .chain_update(value.to_string())
        .finalize();
    let mut hash = data_encoding::HEXLOWER.encode(&digest);
    hash.truncate(UID_DIGITS);
    if features != HASHED {
        apply_defaults(&mut value, features);
    }
    value["spec"]["nodeName"] = json!(node);
    let mut pod = Pod::from_exact_json(value.to_string().as_bytes()).map_err(|error| {
        // The position refers to the intermediate JSON, not to the manifest.
        let position = format!(" at line {} column {}", error.line(), error.column());
        let message = error.to_string().replace(&position, "");
        ManifestError::Fields(engenho_yaml::config::without_values(&message, &value))
    })?;
    check_references(&pod, features)?;
    let metadata = &mut pod.metadata;
    // Append the node name, because other nodes may have the same manifest.
    metadata.name = metadata.name.take().map(|name| format!("{name}-{node}").to_lowercase());
    metadata.namespace.get_or_insert_with(|| "default".to_owned());
    metadata.uid = Some(hash.clone());
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(CONFIG_SOURCE.to_owned(), "file".to_owned());
    annotations.insert(HASH.to_owned(), hash);
    // A static pod tolerates all NoExecute taints.
    let tolerations = pod.spec.get_or_insert_default().tolerations.get_or_insert_default();
    tolerations.push(Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    });
    Ok(pod)
}

/// Applies the defaults of a version, and drops the status.
fn apply_defaults(pod: &mut Value, features: Features) {
    if let Some(schema) = Catalog::for_version(features.version()).schema("", "v1", "Pod") {
        defaults::apply(pod, &schema);
    }
    Defaulter::new(features).apply("", "v1", "pods", pod);
    if let Value::Object(fields) = pod {
        fields.remove("status");
    }
}

/// Refuses a pod that refers to API objects. At 1.34 it only warns, because earlier releases ran such pods.
fn check_references(pod: &Pod, features: Features) -> Result<(), ManifestError> {
    let found = pod.spec.as_ref().and_then(api_references::first);
    let Some(resource) = found.filter(|_| features.enabled(Feature::PreventStaticPodAPIReferences)) else {
        return Ok(());
    };
    if features.version() >= KubernetesVersion::V1_36 {
        return Err(ManifestError::ApiReference(resource));
    }
    tracing::warn!(
        pod = pod.metadata.name,
        resource,
        "static pod references API objects, and will be stopped at Kubernetes 1.36; remove the reference"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\nspec:\n  containers:\n  - name: web\n    \
                            image: busybox\n";

    #[test]
    fn manifest_gets_defaults_and_a_stable_uid() {
        let pod = read(MANIFEST.as_bytes(), "n1", HASHED).unwrap();
        let spec = pod.spec.as_ref().unwrap();
        assert_eq!(pod.metadata.name.as_deref(), Some("web-n1"));
        assert_eq!(spec.restart_policy.as_deref(), Some("Always"));
        assert_eq!(spec.containers[0].image_pull_policy.as_deref(), Some("Always"));
        assert_eq!(
            spec.containers[0].termination_message_path.as_deref(),
            Some("/dev/termination-log")
        );
        assert!(engenho_podspec::is_static(&pod));
        let uid = |text: &str, node: &str| read(text.as_bytes(), node, HASHED).unwrap().metadata.uid;
        assert_eq!(uid(MANIFEST, "n1"), pod.metadata.uid);
        assert_ne!(uid(MANIFEST, "n2"), pod.metadata.uid);
        assert_ne!(uid(&MANIFEST.replace("busybox", "other"), "n1"), pod.metadata.uid);
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        let problem = |text: &str| read(text.as_bytes(), "n", HASHED).unwrap_err();
        assert_eq!(problem("kind: Pod"), ManifestError::Kind("<none> Pod".to_owned()));
        assert_eq!(
            problem("apiVersion: v1\nkind: Pod"),
            ManifestError::Missing("metadata.name")
        );
        assert!(matches!(problem("a: ["), ManifestError::Syntax(_)));
        let empty = MANIFEST.split("\n  - name").next().unwrap().to_owned() + " []\n";
        assert_eq!(problem(&empty), ManifestError::Missing("spec.containers"));
    }

    #[test]
    fn uid_survives_a_version_raise() {
        let text = format!("{MANIFEST}  volumes:\n  - name: v\n    image:\n      reference: data\n");
        let uid = |features: Features| read(text.as_bytes(), "n", features).unwrap().metadata.uid;
        assert_eq!(uid(Features::for_version(KubernetesVersion::V1_36)), uid(HASHED));
    }

    #[test]
    fn api_references_are_refused_from_1_36() {
        let text = format!("{MANIFEST}  serviceAccountName: a\n");
        let mut pod = read(text.as_bytes(), "n", Features::V1_34).unwrap();
        assert_eq!(api_references::of_static_pod(&pod), Some("serviceaccounts"));
        pod.metadata.annotations = None;
        assert_eq!(api_references::of_static_pod(&pod), None);
        let error = read(text.as_bytes(), "n", Features::for_version(KubernetesVersion::V1_36)).unwrap_err();
        assert_eq!(error.to_string(), "static pods may not reference serviceaccounts");
    }
}

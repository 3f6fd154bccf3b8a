//! PersistentVolumeClaims as JSON: the claims of a pod, and the annotations of a binding.

use serde_json::Value;

use crate::json::items;

const BINDING_PREFIXES: [&str; 3] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-p",
];

/// Returns the claims that a pod spec names. Those of ephemeral volumes belong to one pod, and are left out.
pub fn named_in(pod_spec: &Value) -> impl Iterator<Item = &str> {
    let volumes = items(&pod_spec["volumes"]).iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns whether a claim's annotation records its binding, so that a new claim must not have it.
pub fn is_binding_annotation(key: &str) -> bool {
    BINDING_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_named_claims_are_listed() {
        let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}, {"name": "e", "ephemeral": {}}]);
        assert_eq!(Vec::from_iter(named_in(&json!({"volumes": volumes}))), ["data"]);
    }

    #[test]
    fn legacy_class_is_no_part_of_a_binding() {
        assert!(is_binding_annotation("volume.beta.kubernetes.io/storage-provisioner"));
        assert!(!is_binding_annotation("volume.beta.kubernetes.io/storage-class"));
    }
}

//! Warnings for admission policies, their bindings and webhook configurations.

use engenho_apimachinery::json::text;
use engenho_features::{Features, KubernetesVersion};
use serde_json::Value;

const STATIC_SUFFIX: &str = ".static.k8s.io";

/// Warns about a name that upstream reserves for configurations that it loads from files.
pub(crate) fn reserved_name(object: &Value, features: Features) -> Vec<String> {
    if features.version() < KubernetesVersion::V1_36 || !text(&object["metadata"]["name"]).ends_with(STATIC_SUFFIX) {
        return Vec::new();
    }
    vec![format!(
        "metadata.name: names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be managed via the API"
    )]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_suffix_warns_from_1_36() {
        let object = serde_json::json!({"metadata": {"name": "a.static.k8s.io"}});
        let count = |version| reserved_name(&object, Features::for_version(version)).len();
        assert_eq!([KubernetesVersion::V1_34, KubernetesVersion::V1_36].map(count), [0, 1]);
    }
}

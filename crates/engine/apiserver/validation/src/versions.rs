//! Differences between Kubernetes versions that have no feature gate.

use engenho_features::{Features, KubernetesVersion};

use crate::FieldError;

/// Messages about label keys, in Kubernetes 1.34 and in 1.36.
const KEY_MESSAGES: [(&str, &str); 3] = [
    ("a qualified name must consist", "a valid label key must consist"),
    (
        "name part must be no more than 63 characters",
        "name part must be no more than 63 bytes",
    ),
    (
        "prefix part must be no more than 253 characters",
        "prefix part must be no more than 253 bytes",
    ),
];
/// Fields under which invalid label values are reported. A toleration's value is reported under `operator`.
const VALUE_FIELDS: [&str; 8] = [
    "deprecatedTopology",
    "labels",
    "matchLabels",
    "nodeSelector",
    "operator",
    "selector",
    "value",
    "values",
];

/// Returns true for Kubernetes 1.36 and later.
pub(crate) fn since_1_36(features: Features) -> bool {
    features.version() >= KubernetesVersion::V1_36
}

/// Returns true for Kubernetes 1.37 and later.
pub(crate) fn since_1_37(features: Features) -> bool {
    features.version() >= KubernetesVersion::V1_37
}

/// Converts an error about a label key or value to the wording of Kubernetes 1.36.
pub(crate) fn reword_label_error(error: &mut FieldError) {
    for (old, new) in KEY_MESSAGES {
        error.message = error.message.replace(old, new);
    }
    // DNS labels have the same limit and keep the old wording, so the field decides.
    let last = error.field.rsplit('.').next().unwrap_or_default();
    let name = last.split_once('[').map_or(last, |(name, _)| name);
    if VALUE_FIELDS.contains(&name) || error.field.contains(".forZones[") {
        error.message = error.message.replace("than 63 characters", "than 63 bytes");
    }
}

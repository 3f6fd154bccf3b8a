//! Warnings for Nodes, ResourceQuotas, ResourceSlices, RuntimeClasses and ServiceAccounts.

use engenho_apimachinery::json::{given, is_empty, text, texts};
use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quote::go_quoted;
use engenho_features::{Features, KubernetesVersion};
use serde_json::Value;

use crate::{addresses, labels};

const ENFORCE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";

/// Returns the warnings for a Node.
pub(crate) fn node(node: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let spec = &node["spec"];
    if given(&spec["configSource"]) {
        warnings.push("spec.configSource: the feature is removed".into());
    }
    if !is_empty(&spec["externalID"]) {
        warnings.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".into());
    }
    for (i, network) in texts(&spec["podCIDRs"]).enumerate() {
        addresses::cidr(format_args!("spec.podCIDRs[{i}]"), network, &mut warnings);
    }
    warnings
}

/// Returns the warnings for a RuntimeClass.
pub(crate) fn runtime_class(class: &Value) -> Vec<String> {
    labels::in_keys(&class["scheduling"]["nodeSelector"])
        .map(|(_, message)| format!("scheduling.nodeSelector: {message}"))
        .collect()
}

/// Returns the warnings for a ServiceAccount on create.
pub(crate) fn create_account(account: &Value) -> Vec<String> {
    update_account(account, &Value::Null)
}

/// Returns the warnings for a ServiceAccount update. An annotation that the old object already had is not reported.
pub(crate) fn update_account(new: &Value, old: &Value) -> Vec<String> {
    let enforces = |account: &Value| given(&account["metadata"]["annotations"][ENFORCE_SECRETS]);
    if enforces(new) && !enforces(old) {
        vec![format!(
            "metadata.annotations[{ENFORCE_SECRETS}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
        )]
    } else {
        Vec::new()
    }
}

/// Returns the warnings for a ResourceQuota on create.
pub(crate) fn create_quota(quota: &Value, features: Features) -> Vec<String> {
    if features.version() < KubernetesVersion::V1_36 {
        return Vec::new();
    }
    let hard = &quota["spec"]["hard"];
    let warning = |name: &str| {
        let (mut requests, limits) = (format!("requests.{name}"), format!("limits.{name}"));
        if !given(&hard[&requests]) && matches!(name, "cpu" | "memory") {
            requests = name.to_owned();
        }
        let (request, limit) = (Quantity::of(hard.get(&requests)?), Quantity::of(hard.get(&limits)?));
        (request > limit)
            .then(|| format!("ResourceQuota {requests} ({request}) should be less than {limits} ({limit})"))
    };
    ["cpu", "memory", "storage", "ephemeral-storage"]
        .into_iter()
        .filter_map(warning)
        .collect()
}

/// Returns the warnings for a ResourceSlice.
pub(crate) fn resource_slice(slice: &Value, features: Features) -> Vec<String> {
    let driver = text(&slice["spec"]["driver"]);
    if features.version() < KubernetesVersion::V1_36 || !driver.contains(char::is_uppercase) {
        return Vec::new();
    }
    let driver = go_quoted(driver);
    vec![format!(
        "spec.driver: driver names should be lowercase; {driver} contains uppercase characters"
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn node_warns_about_deprecated_fields_and_ambiguous_cidr() {
        let object =
            json!({"spec": {"configSource": {}, "externalID": "x", "podCIDRs": ["10.0.0.0/24", "10.0.1.9/24"]}});
        assert_eq!(
            node(&object),
            [
                "spec.configSource: the feature is removed",
                "spec.externalID: this field is deprecated, and is unused by Kubernetes",
                "spec.podCIDRs[1]: CIDR value \"10.0.1.9/24\" is ambiguous in this context (should be \"10.0.1.0/24\" or \"10.0.1.9/32\"?)",
            ]
        );
    }

    #[test]
    fn runtime_class_and_service_account_warn_about_deprecations() {
        let class = json!({"scheduling": {"nodeSelector": {"a": "b", "beta.kubernetes.io/arch": "x"}}});
        assert_eq!(
            runtime_class(&class),
            ["scheduling.nodeSelector: deprecated since v1.14; use \"kubernetes.io/arch\" instead"]
        );
        let account = json!({"metadata": {"annotations": {ENFORCE_SECRETS: "false"}}});
        assert_eq!(
            create_account(&account),
            [
                "metadata.annotations[kubernetes.io/enforce-mountable-secrets]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
            ]
        );
        assert!(update_account(&account, &account).is_empty());
    }
}

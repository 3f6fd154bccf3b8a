//! Defaults of admission webhook configurations and policies.

use serde_json::Map;

use crate::fields::{Fields, items, object, object_or_insert, set_if_missing};

/// Default webhook timeout.
const TIMEOUT_SECONDS: i64 = 10;
/// Default port of a Service reference.
pub(crate) const SERVICE_PORT: i64 = 443;

/// Applies the defaults of a MutatingWebhookConfiguration.
pub(crate) fn mutating_webhooks(configuration: &mut Fields) {
    for hook in items(configuration, "webhooks") {
        webhook(hook);
        set_if_missing(hook, "reinvocationPolicy", "Never");
    }
}

/// Applies the defaults of a ValidatingWebhookConfiguration.
pub(crate) fn validating_webhooks(configuration: &mut Fields) {
    items(configuration, "webhooks").for_each(webhook);
}

fn webhook(hook: &mut Fields) {
    set_if_missing(hook, "failurePolicy", "Fail");
    set_if_missing(hook, "timeoutSeconds", TIMEOUT_SECONDS);
    matches_all(hook);
    rules(hook, "rules");
    if let Some(service) = object(hook, "clientConfig").and_then(|config| object(config, "service")) {
        set_if_missing(service, "port", SERVICE_PORT);
    }
}

/// Defaults the selectors and `matchPolicy` to match every object, in any API version.
fn matches_all(matcher: &mut Fields) {
    set_if_missing(matcher, "matchPolicy", "Equivalent");
    set_if_missing(matcher, "namespaceSelector", Map::new());
    set_if_missing(matcher, "objectSelector", Map::new());
}

fn rules(owner: &mut Fields, list: &str) {
    for rule in items(owner, list) {
        set_if_missing(rule, "scope", "*");
    }
}

/// Applies the defaults of a mutating or validating admission policy.
pub(crate) fn policy(policy: &mut Fields) {
    if let Some(spec) = object_or_insert(policy, "spec") {
        set_if_missing(spec, "failurePolicy", "Fail");
        match_resources(spec, "matchConstraints");
    }
}

/// Applies the defaults of an admission policy's binding.
pub(crate) fn policy_binding(binding: &mut Fields) {
    if let Some(spec) = object(binding, "spec") {
        match_resources(spec, "matchResources");
    }
}

fn match_resources(spec: &mut Fields, field: &str) {
    if let Some(matcher) = object(spec, field) {
        matches_all(matcher);
        rules(matcher, "resourceRules");
        rules(matcher, "excludeResourceRules");
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn applied(plural: &str, mut object: Value) -> Value {
        V1_34.apply("admissionregistration.k8s.io", "v1", plural, &mut object);
        object
    }

    #[test]
    fn webhook_defaults_are_applied() {
        let hook = json!({"clientConfig": {"service": {"name": "s"}}, "rules": [{"resources": ["pods"]}]});
        let configuration = json!({"webhooks": [hook]});
        let mut expected = json!({
            "clientConfig": {"service": {"name": "s", "port": 443}}, "rules": [{"resources": ["pods"], "scope": "*"}],
            "failurePolicy": "Fail", "timeoutSeconds": 10, "matchPolicy": "Equivalent", "namespaceSelector": {},
            "objectSelector": {},
        });
        let validating = applied("validatingwebhookconfigurations", configuration.clone());
        assert_eq!(validating["webhooks"][0], expected);
        expected["reinvocationPolicy"] = json!("Never");
        let mutating = applied("mutatingwebhookconfigurations", configuration);
        assert_eq!(mutating["webhooks"][0], expected);
    }

    #[test]
    fn policy_and_binding_defaults_are_applied() {
        let object = applied(
            "validatingadmissionpolicies",
            json!({"spec": {"matchConstraints": {"resourceRules": [{}]}}}),
        );
        let matcher = json!({
            "resourceRules": [{"scope": "*"}], "matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {},
        });
        assert_eq!(
            object["spec"],
            json!({"failurePolicy": "Fail", "matchConstraints": matcher})
        );
        let object = applied(
            "validatingadmissionpolicybindings",
            json!({"spec": {"matchResources": {}}}),
        );
        assert_eq!(object["spec"]["matchResources"]["matchPolicy"], "Equivalent");
        let open = json!({"spec": {"policyName": "p"}});
        assert_eq!(applied("validatingadmissionpolicybindings", open.clone()), open);
    }
}

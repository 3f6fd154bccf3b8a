//! DeviceClass validation.

use engenho_apimachinery::json::{optional_text, same};
use engenho_features::Features;
use serde_json::Value;

use super::common::{CONFIGS_MAX, configuration, each, selectors};
use crate::names::qualified;
use crate::shared::Errors;
use crate::versions::since_1_36;
use crate::{FieldError, Path};

/// Validates a DeviceClass on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    spec(&object["spec"], false, false, features)
}

/// Validates a DeviceClass update. Kubernetes 1.34 checks the spec twice.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let stored = |field: &str| same(&new["spec"][field], &old["spec"][field]);
    let mut errors = Errors::new();
    if !since_1_36(features) {
        errors.extend(spec(&new["spec"], stored("selectors"), false, features));
    }
    errors.extend(spec(&new["spec"], stored("selectors"), stored("config"), features));
    errors
}

fn spec(spec: &Value, stored_selectors: bool, stored_config: bool, features: Features) -> Errors {
    let path = Path::Root.child("spec");
    let mut errors = selectors(&spec["selectors"], stored_selectors, &path.child("selectors"), features);
    errors.extend(each(
        features,
        &spec["config"],
        CONFIGS_MAX,
        &path.child("config"),
        |config, at| configuration(config, stored_config, at, features),
    ));
    if let Some(name) = optional_text(&spec["extendedResourceName"])
        && !is_extended(name)
    {
        let detail = "must be a valid extended resource name";
        errors.push(FieldError::invalid(path.child("extendedResourceName"), name, detail));
    }
    errors
}

/// Returns true for a valid extended resource name.
fn is_extended(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && qualified(&format!("requests.{name}")).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn opaque_config_and_extended_resource_name_are_validated() {
        let config = json!([{"opaque": {"driver": "d.example.com", "parameters": {}}}]);
        let class = json!({"spec": {"config": config, "extendedResourceName": "example.com/gpu"}});
        assert_eq!(create(&class, Features::V1_34), []);
        let bad = json!({"spec": {"config": [{}, {"opaque": {"parameters": 5}}], "extendedResourceName": "cpu"}});
        assert_eq!(create(&bad, Features::V1_34).len(), 5);
        assert!(update(&class, &class, Features::V1_34).is_empty());
    }

    #[test]
    fn new_selectors_must_compile_within_the_cost_limit() {
        let class = |expression: &str| json!({"spec": {"selectors": [{"cel": {"expression": expression}}]}});
        let good = class("device.attributes['dra.example.com'].model == 'a100'");
        assert_eq!(create(&good, Features::V1_34), []);
        let bad = class("device.driver");
        let errors = create(&bad, Features::V1_34);
        assert_eq!(errors[0].field, "spec.selectors[0].cel.expression");
        assert!(
            errors[0]
                .message
                .ends_with("must evaluate to bool or the unknown type, not string")
        );
        assert!(!update(&bad, &good, Features::V1_34).is_empty());
        assert_eq!(update(&bad, &bad, Features::V1_34), []);
        let nested = format!("{}true{}", "device.attributes.all(x, ".repeat(4), ")".repeat(4));
        assert_eq!(
            create(&class(&nested), Features::V1_34)[0].message,
            "Forbidden: too complex, exceeds cost limit"
        );
    }
}

//! The warning for a value of engenho's pod failover annotation that is neither true nor false.

use serde_json::Value;

const SWITCH: &str = "engenho.io/pod-failover";
const VALUES: [&str; 8] = ["true", "yes", "on", "1", "false", "no", "off", "0"];

/// Checks the annotation on an object, and on its pod template.
pub(crate) fn switch(object: &Value) -> Option<String> {
    let mut places = [("", object), ("spec.template.", &object["spec"]["template"])].into_iter();
    places.find_map(|(prefix, place)| {
        let value = place["metadata"]["annotations"][SWITCH].as_str()?.trim();
        let is_known = VALUES.iter().any(|known| value.eq_ignore_ascii_case(known));
        let advice = r#"must be "true" or "false"; this value counts as "false""#;
        (!is_known).then(|| format!("{prefix}metadata.annotations[{SWITCH}]: {advice}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::SWITCH;
    use crate::V1_34;

    #[test]
    fn only_an_unknown_value_warns() {
        let with = |value: &str| json!({"metadata": {"annotations": {SWITCH: value}}});
        for (value, count) in [("true", 0), ("Off", 0), ("enabled", 1), ("", 1)] {
            let warnings = V1_34.update("", "v1", "namespaces", &with(value), &json!({}));
            assert_eq!(warnings.len(), count, "{value}");
        }
        let deployment = json!({"metadata": {"name": "web"}, "spec": {"template": with("x")}});
        let warnings = V1_34.create("apps", "v1", "deployments", &deployment);
        assert!(warnings[0].starts_with("spec.template.metadata."), "{warnings:?}");
    }
}

//! Conversion of a new pod's deprecated AppArmor annotations to `appArmorProfile` fields.

use engenho_apimachinery::json::{fields, text};
use engenho_warnings::apparmor_profile;
use serde_json::Value;

use crate::json;

const ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const PROFILE_FIELD: &str = "securityContext.appArmorProfile";

/// Sets the field of each container that has only the annotation, unless the pod-level profile is the same. Returns a
/// deprecation warning for each.
pub(super) fn copy_annotations_to_fields(pod: &mut Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let annotations = &pod["metadata"]["annotations"];
    if !fields(annotations).any(|(key, _)| key.starts_with(ANNOTATION_PREFIX)) || pod["spec"]["os"]["name"] == "windows"
    {
        return warnings;
    }
    let annotations = annotations.clone();
    let pod_profile = json::at(&pod["spec"], PROFILE_FIELD).clone();
    json::for_each(
        pod,
        "spec.initContainers|containers|ephemeralContainers.*",
        &mut |container| {
            let key = format!("{ANNOTATION_PREFIX}{}", text(&container["name"]));
            if json::at(container, PROFILE_FIELD).is_null()
                && let Some(profile) =
                    apparmor_profile(text(&annotations[&key])).filter(|profile| *profile != pod_profile)
            {
                json::set(container, PROFILE_FIELD, profile);
                warnings.push(format!(
                    "metadata.annotations[{key}]: deprecated since v1.30; use the \"appArmorProfile\" field instead"
                ));
            }
        },
    );
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn annotation_becomes_a_field_unless_the_pod_has_it() {
        let key = |name: &str| format!("{ANNOTATION_PREFIX}{name}");
        let mut pod = json!({
            "metadata": {"annotations": {key("a"): "localhost/p", key("b"): "unconfined"}},
            "spec": {"securityContext": {"appArmorProfile": {"type": "Unconfined"}},
                "containers": [{"name": "a"}, {"name": "b"}]}});
        assert_eq!(copy_annotations_to_fields(&mut pod).len(), 1);
        let profile = json!({"type": "Localhost", "localhostProfile": "p"});
        assert_eq!(
            pod["spec"]["containers"],
            json!([{"name": "a", "securityContext": {"appArmorProfile": profile}}, {"name": "b"}])
        );
    }
}

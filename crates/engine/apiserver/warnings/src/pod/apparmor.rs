//! Warnings for the deprecated AppArmor annotations, which `appArmorProfile` replaced.

use engenho_apimachinery::json::{given, same, text};
use serde_json::{Value, json};

use super::PodInfo;

const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const PROFILE_BYTES_MAX: usize = 4095;

fn warning(target: &PodInfo<'_>, key: &str) -> String {
    format!(
        "{}: deprecated since v1.30; use the \"appArmorProfile\" field instead",
        target.annotation(key)
    )
}

/// Adds a warning if a container has the annotation but not the field, unless the annotation equals the pod's profile.
pub(super) fn of_template(target: &PodInfo<'_>, container: &Value, warnings: &mut Vec<String>) {
    let key = format!("{PREFIX}{}", text(&container["name"]));
    if !target.has_annotation(&key) || given(&container["securityContext"]["appArmorProfile"]) {
        return;
    }
    let annotated = profile(text(&target.annotations[&key]));
    let of_pod = &target.spec["securityContext"]["appArmorProfile"];
    if !annotated.is_some_and(|annotated| given(of_pod) && same(&annotated, of_pod)) {
        warnings.push(warning(target, &key));
    }
}

/// Adds the AppArmor warnings for all containers of a pod, unless it is a Windows pod.
pub(super) fn of_pod(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    if text(&target.spec["os"]["name"]) == "windows" {
        return;
    }
    for (container, _) in target.containers() {
        of_template(target, container, warnings);
    }
}

/// Converts an annotation value to an `appArmorProfile`. Returns `None` if it is malformed.
pub fn profile(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        other => {
            let name = other.strip_prefix("localhost/")?;
            let valid = !name.is_empty() && name.trim() == name && name.len() <= PROFILE_BYTES_MAX;
            valid.then(|| json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

//! Checks of `runAsNonRoot` and `runAsUser`.

use serde_json::Value;

use super::Violation;
use super::pod::{Pod, containers_named, setters};

pub(crate) fn non_root(pod: &Pod<'_>) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let run_as_non_root = |security: &Value| security["runAsNonRoot"].as_bool();
    let of_pod = run_as_non_root(pod.security());

    let explicit_false = pod.containers_where(|container| run_as_non_root(container.security) == Some(false));
    if let Some(setters) = setters(of_pod == Some(false), &explicit_false) {
        return Some(Violation {
            reason: REASON,
            detail: format!("{setters} must not set securityContext.runAsNonRoot=false"),
        });
    }
    if of_pod == Some(true) {
        return None;
    }
    let unset = pod.containers_where(|container| run_as_non_root(container.security).is_none());
    (!unset.is_empty()).then(|| Violation {
        reason: REASON,
        detail: format!(
            "pod or {} must set securityContext.runAsNonRoot=true",
            containers_named(&unset)
        ),
    })
}

pub(crate) fn user(pod: &Pod<'_>) -> Option<Violation> {
    let is_root = |security: &Value| security["runAsUser"].as_i64() == Some(0);
    let bad = pod.containers_where(|container| is_root(container.security));
    setters(is_root(pod.security()), &bad).map(|setters| Violation {
        reason: "runAsUser=0",
        detail: format!("{setters} must not set runAsUser=0"),
    })
}

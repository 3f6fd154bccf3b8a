//! Warnings for a single container.

use std::collections::BTreeSet;
use std::fmt::Display;

use engenho_apimachinery::json::{given, items, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::{PodInfo, apparmor};
use crate::amounts;

const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// Adds the warnings for the container at the path `at`.
pub(super) fn check(target: &PodInfo<'_>, container: &Value, at: &dyn Display, warnings: &mut Vec<String>) {
    let key = format!("{SECCOMP}{}", text(&container["name"]));
    if !given(&container["securityContext"]["seccompProfile"]) && target.has_annotation(&key) {
        warnings.push(seccomp(target, &key));
    }
    if target.is_template {
        apparmor::of_template(target, container, warnings);
    }
    for resource in ["memory", "ephemeral-storage"] {
        for list in ["limits", "requests"] {
            let at = format_args!("{at}.resources.{list}[{resource}]");
            amounts::bytes(&container["resources"][list][resource], at, warnings);
        }
    }
    environment(items(&container["env"]), at, warnings);
}

/// Returns the warning for a seccomp annotation that is used instead of the field.
pub(super) fn seccomp(target: &PodInfo<'_>, key: &str) -> String {
    format!(
        "{}: non-functional in v1.27+; use the \"seccompProfile\" field instead",
        target.annotation(key)
    )
}

/// Adds a warning for each environment variable that hides an earlier one, unless it extends the earlier value.
fn environment(variables: &[Value], at: &dyn Display, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (i, variable) in variables.iter().enumerate() {
        let (name, value) = (text(&variable["name"]), text(&variable["value"]));
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        if given(&variable["valueFrom"]) || value == reference || !value.contains(&reference) {
            warnings.push(format!(
                "{at}.env[{i}]: hides previous definition of {}, which may be dropped when using apply",
                go_quoted(name)
            ));
        }
    }
}

//! Admission of Namespaces: validates the Pod Security labels, and warns about existing pods that violate a new enforce
//! level.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{flag, items, text};
use engenho_features::KubernetesVersion;
use engenho_validation::FieldError;
use serde_json::Value;

use crate::checks::evaluate;
use crate::config::Config;
use crate::level::{Level, LevelVersion, Policy, label};

/// Maximum number of existing pods that are checked when the enforce level of a namespace changes.
pub const NAMESPACE_MAX_PODS_TO_CHECK: usize = 3000;

/// Time limit for checking existing pods, in milliseconds. If the request has a deadline, the limit is at most half of
/// the remaining time.
pub const NAMESPACE_POD_CHECK_TIMEOUT_MS: u64 = 1000;

/// The warning if the pods of a namespace cannot be listed.
pub const PODS_NOT_LISTED: &str = "failed to list pods while checking new PodSecurity enforce level";

/// The result of a namespace update with valid labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamespaceUpdate {
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// The level to check the existing pods against with [`check_pods`], if any.
    pub check: Option<LevelVersion>,
}

/// Validates the `metadata.labels` of a new namespace and returns the warnings.
pub fn create_namespace(config: &Config, name: &str, labels: &Value) -> Result<Vec<String>, Vec<FieldError>> {
    let (policy, errors) = Policy::from_labels(labels, &config.defaults);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(exempt_warnings(config, name, &policy, labels))
}

/// Validates a change of a namespace's `metadata.labels`. Invalid labels are accepted if their errors are unchanged.
pub fn update_namespace(
    config: &Config,
    name: &str,
    labels: &Value,
    old_labels: &Value,
) -> Result<NamespaceUpdate, Vec<FieldError>> {
    let (new, errors) = Policy::from_labels(labels, &config.defaults);
    let (old, old_errors) = Policy::from_labels(old_labels, &config.defaults);
    if !errors.is_empty() && errors != old_errors {
        return Err(errors);
    }
    let relaxed = new.enforce.version == old.enforce.version && new.enforce.level <= old.enforce.level;
    if relaxed || new.enforce.level == Level::Privileged {
        return Ok(NamespaceUpdate::default());
    }
    if config.exemptions.namespace(name) {
        return Ok(NamespaceUpdate {
            warnings: exempt_warnings(config, name, &new, labels),
            check: None,
        });
    }
    Ok(NamespaceUpdate {
        warnings: Vec::new(),
        check: Some(new.enforce),
    })
}

/// Returns the warning that the labels of an exempt namespace are ignored.
fn exempt_warnings(config: &Config, name: &str, policy: &Policy, labels: &Value) -> Vec<String> {
    if !config.exemptions.namespace(name) || policy.fully_privileged() || policy.equivalent(&config.defaults) {
        return Vec::new();
    }
    let modes: Vec<String> = [
        ("enforce", policy.enforce),
        ("audit", policy.audit),
        ("warn", policy.warn),
    ]
    .into_iter()
    .filter(|(mode, of_mode)| {
        let given = label(labels, mode).is_some() || label(labels, &format!("{mode}-version")).is_some();
        given && of_mode.level != Level::Privileged
    })
    .map(|(mode, of_mode)| format!("{mode}={of_mode}"))
    .collect();
    vec![format!(
        "namespace \"{name}\" is exempt from Pod Security, and the policy ({}) will be ignored",
        modes.join(", ")
    )]
}

/// A group of pods with the same violations: the first name in sort order, and the count.
struct ViolationGroup<'a> {
    name: &'a str,
    count: usize,
}

/// Returns the warnings about existing pods that violate the new `enforce` level. `in_time` is called after each pod,
/// and the check stops when it returns false.
pub fn check_pods<'a>(
    cluster: KubernetesVersion,
    config: &Config,
    namespace: &str,
    enforce: LevelVersion,
    pods: impl IntoIterator<Item = &'a Value>,
    mut in_time: impl FnMut() -> bool,
) -> Vec<String> {
    let pods = prioritized(config, pods);
    let mut violating: BTreeMap<String, ViolationGroup<'a>> = BTreeMap::new();
    let mut checked = 0;
    for pod in pods.iter().take(NAMESPACE_MAX_PODS_TO_CHECK) {
        checked += 1;
        let violations = evaluate(cluster, enforce, &pod["metadata"], &pod["spec"]);
        if !violations.is_empty() {
            let name = text(&pod["metadata"]["name"]);
            let group = violating
                .entry(violations.reasons())
                .or_insert(ViolationGroup { name, count: 0 });
            group.name = group.name.min(name);
            group.count += 1;
        }
        if !in_time() {
            break;
        }
    }

    let mut warnings = Vec::new();
    if checked < pods.len() {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {checked} of {} existing pods",
            pods.len()
        ));
    }
    if !violating.is_empty() {
        warnings.push(format!(
            "existing pods in namespace \"{namespace}\" violate the new PodSecurity enforce level \"{enforce}\""
        ));
    }
    let mut named: Vec<String> = violating
        .iter()
        .map(|(reasons, group)| group.warning(reasons))
        .collect();
    named.sort();
    warnings.extend(named);
    warnings
}

impl ViolationGroup<'_> {
    fn warning(&self, reasons: &str) -> String {
        let name = self.name;
        match self.count.saturating_sub(1) {
            0 => format!("{name}: {reasons}"),
            1 => format!("{name} (and 1 other pod): {reasons}"),
            others => format!("{name} (and {others} other pods): {reasons}"),
        }
    }
}

/// Returns the pods that are not exempt, with one pod of each controller first, so that many replicas do not crowd out
/// the others.
fn prioritized<'a>(config: &Config, pods: impl IntoIterator<Item = &'a Value>) -> Vec<&'a Value> {
    let mut seen = BTreeSet::new();
    let runtime_class = |pod: &'a Value| text(&pod["spec"]["runtimeClassName"]);
    let (mut first, replicas): (Vec<_>, Vec<_>) = pods
        .into_iter()
        .filter(|pod| !config.exemptions.runtime_class(runtime_class(pod)))
        .partition(|pod| controller(pod).is_none_or(|uid| seen.insert(uid)));
    first.extend(replicas);
    first
}

/// Returns the UID of a pod's controller.
fn controller(pod: &Value) -> Option<&str> {
    let owners = items(&pod["metadata"]["ownerReferences"]).iter();
    let mut controllers = owners.filter(|owner| flag(&owner["controller"]));
    controllers.next().map(|owner| text(&owner["uid"]))
}

#[cfg(test)]
mod tests;

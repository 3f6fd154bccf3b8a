//! Evaluation of pods and of the pod templates of workloads.

use engenho_apimachinery::json::{items, text};
use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::checks::{Violations, evaluate};
use crate::config::Config;
use crate::level::{Level, LevelVersion, Policy};
use crate::outcome::{Outcome, audit};
use engenho_validation::FieldError;

/// The kind of object that the plugin evaluates in a create or update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// A namespace, whose labels may set a policy.
    Namespace,
    /// A pod, written directly or through a subresource that can change its containers.
    Pod,
    /// A workload with its pod template at this JSON pointer. Only the warn and audit modes apply.
    Template(&'static str),
}

impl Target {
    /// Classifies a request. Returns `None` if the plugin ignores it. `subresource` is empty for the main resource.
    pub fn of(group: &str, plural: &str, subresource: &str) -> Option<Self> {
        match (group, plural, subresource) {
            ("", "namespaces", "") => Some(Self::Namespace),
            // Every subresource that is not listed here is evaluated, since it might change containers.
            ("", "pods", "attach" | "binding" | "eviction" | "exec" | "log" | "portforward" | "proxy" | "status") => {
                None
            }
            ("", "pods", _) => Some(Self::Pod),
            ("", "podtemplates", "") => Some(Self::Template("/template")),
            ("", "replicationcontrollers", "")
            | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets", "")
            | ("batch", "jobs", "") => Some(Self::Template("/spec/template")),
            ("batch", "cronjobs", "") => Some(Self::Template("/spec/jobTemplate/spec/template")),
            _ => None,
        }
    }
}

/// The user and namespace of a request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The name of the namespace.
    pub namespace: &'a str,
    /// The namespace's `metadata.labels`.
    pub labels: &'a Value,
    /// The name of the user.
    pub username: &'a str,
}

impl Request<'_> {
    /// Returns the outcome for an exempt namespace or user.
    fn exempt(&self, config: &Config) -> Option<Outcome> {
        if config.exemptions.namespace(self.namespace) {
            return Some(Outcome::annotated(audit::EXEMPT, "namespace"));
        }
        if config.exemptions.user(self.username) {
            return Some(Outcome::annotated(audit::EXEMPT, "user"));
        }
        None
    }
}

/// Evaluates a pod on create, or on update if `old` is set.
pub fn evaluate_pod(
    cluster: KubernetesVersion,
    config: &Config,
    request: &Request<'_>,
    pod: &Value,
    old: Option<&Value>,
) -> Outcome {
    if let Some(outcome) = request.exempt(config) {
        return outcome;
    }
    let (policy, errors) = Policy::from_labels(request.labels, &config.defaults);
    if errors.is_empty() && policy.fully_privileged() {
        return Outcome::annotated(audit::ENFORCE_POLICY, LevelVersion::default().to_string());
    }
    if old.is_some_and(|old| !is_significant_update(pod, old)) {
        return Outcome::default();
    }
    evaluate_modes(cluster, config, &policy, &errors, pod, true)
}

/// Evaluates the pod template of a workload. Violations cause warnings and audit annotations, never a denial.
pub fn evaluate_template(
    cluster: KubernetesVersion,
    config: &Config,
    request: &Request<'_>,
    template: &Value,
) -> Outcome {
    if let Some(outcome) = request.exempt(config) {
        return outcome;
    }
    let (policy, errors) = Policy::from_labels(request.labels, &config.defaults);
    let silent = policy.warn.level == Level::Privileged && policy.audit.level == Level::Privileged;
    if template.is_null() || (errors.is_empty() && silent) {
        return Outcome::default();
    }
    evaluate_modes(cluster, config, &policy, &errors, template, false)
}

fn evaluate_modes(
    cluster: KubernetesVersion,
    config: &Config,
    policy: &Policy,
    errors: &[FieldError],
    pod: &Value,
    enforce: bool,
) -> Outcome {
    let spec = &pod["spec"];
    if config.exemptions.runtime_class(text(&spec["runtimeClassName"])) {
        return Outcome::annotated(audit::EXEMPT, "runtimeClass");
    }
    let violations = |mode: LevelVersion| evaluate(cluster, mode, &pod["metadata"], spec);
    let mut outcome = Outcome::default();
    if !errors.is_empty() {
        let error = format!("Failed to parse policy: {}", aggregate(errors));
        outcome.audit.push((audit::ERROR, error));
    }
    if enforce {
        outcome.audit.push((audit::ENFORCE_POLICY, policy.enforce.to_string()));
        outcome.denied = violation_message("violates", policy.enforce, &violations(policy.enforce));
    }
    if let Some(message) = violation_message("would violate", policy.audit, &violations(policy.audit)) {
        outcome.audit.push((audit::AUDIT_VIOLATIONS, message));
    }
    // A denied request gets no warnings.
    if outcome.allowed() {
        outcome.warnings.extend(violation_message(
            "would violate",
            policy.warn,
            &violations(policy.warn),
        ));
    }
    outcome
}

fn violation_message(verb: &str, mode: LevelVersion, violations: &Violations) -> Option<String> {
    (!violations.is_empty()).then(|| format!("{verb} PodSecurity \"{mode}\": {}", violations.details()))
}

/// Joins the distinct label errors as upstream's aggregate error does.
fn aggregate(errors: &[FieldError]) -> String {
    let mut messages: Vec<String> = Vec::new();
    for error in errors {
        let error = format!("{}: {}", error.field, error.message);
        if !messages.contains(&error) {
            messages.push(error);
        }
    }
    match messages.as_slice() {
        [one] => one.clone(),
        more => format!("[{}]", more.join(", ")),
    }
}

/// Returns true if a pod update needs evaluation: containers were added or removed, or an image changed.
pub fn is_significant_update(pod: &Value, old: &Value) -> bool {
    let image = |container: &Value| text(&container["image"]).to_owned();
    let changed = ["containers", "initContainers"].into_iter().any(|list| {
        let (new, old) = (items(&pod["spec"][list]), items(&old["spec"][list]));
        new.len() != old.len() || new.iter().zip(old).any(|(new, old)| image(new) != image(old))
    });
    let old = items(&old["spec"]["ephemeralContainers"]);
    changed
        || items(&pod["spec"]["ephemeralContainers"]).iter().any(|new| {
            let before = old.iter().find(|old| text(&old["name"]) == text(&new["name"]));
            before.is_none_or(|old| image(old) != image(new))
        })
}

#[cfg(test)]
mod tests;

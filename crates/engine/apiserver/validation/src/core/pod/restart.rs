//! Validation of container restart policies and restart rules.

use engenho_apimachinery::json::{given, int, items, optional_text, text};
use engenho_features::{Feature, Features};
use serde_json::Value;

use crate::errors::Errors;
use crate::{FieldError, Path};

const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const RESTART_ALL: &str = "RestartAllContainers";
const POLICY_REQUIRED: &str = "must specify restartPolicy when restart rules are used";

/// The restart features that a pod may use.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Restarts {
    rules: bool,
    restart_all: bool,
}

impl Restarts {
    /// Returns the features that a stored pod spec uses, and may therefore keep.
    pub(crate) fn used_by(spec: &Value) -> Self {
        let (regular, init) = (items(&spec["containers"]), items(&spec["initContainers"]));
        let init_uses_rules = |c: &Value| !rules(c).is_empty() || !matches!(text(&c["restartPolicy"]), "" | "Always");
        let is_sidecar_with_rules = |c: &Value| c["restartPolicy"] == "Always" && !rules(c).is_empty();
        Self {
            rules: regular.iter().any(|c| given(&c["restartPolicy"])) || init.iter().any(init_uses_rules),
            restart_all: can_restart_all(spec) || init.iter().any(is_sidecar_with_rules),
        }
    }

    /// Returns true if containers may have their own restart policy and rules.
    pub(crate) fn allows_rules(self, features: Features) -> bool {
        self.rules || features.enabled(Feature::ContainerRestartRules)
    }

    fn allows_restart_all(self, features: Features) -> bool {
        self.restart_all || features.enabled(Feature::RestartAllContainersOnContainerExits)
    }

    /// Validates the restart policy and rules of a regular container.
    pub(crate) fn container(self, container: &Value, path: &Path, errors: &mut Errors) {
        if self.allows_rules(errors.features()) {
            self.policy_and_rules(container, path, errors);
        } else if given(&container["restartPolicy"]) {
            errors.forbidden(path.child("restartPolicy"), "may not be set for non-init containers");
        }
    }

    /// Validates the restart policy and rules of an init container.
    pub(crate) fn init_container(self, container: &Value, path: &Path, errors: &mut Errors) {
        let (field, has_rules) = (path.child("restartPolicy"), !rules(container).is_empty());
        match optional_text(&container["restartPolicy"]) {
            None if has_rules => errors.required(field, POLICY_REQUIRED),
            None => {}
            Some(policy) if !self.allows_rules(errors.features()) => errors.one_of(policy, &["Always"], &field),
            Some("Always") if has_rules && !self.allows_restart_all(errors.features()) => {
                let detail = "restartPolicyRules are not allowed for init containers with restart policy Always";
                errors.forbidden(path.child("restartPolicyRules"), detail);
            }
            Some(_) => self.policy_and_rules(container, path, errors),
        }
    }

    fn policy_and_rules(self, container: &Value, path: &Path, errors: &mut Errors) {
        let (rules, list) = (rules(container), path.child("restartPolicyRules"));
        match optional_text(&container["restartPolicy"]) {
            None if rules.is_empty() => return,
            None => errors.required(path.child("restartPolicy"), POLICY_REQUIRED),
            Some(policy) => errors.one_of(policy, &["Always", "Never", "OnFailure"], &path.child("restartPolicy")),
        }
        if rules.len() > RULES_MAX {
            errors.push(FieldError::too_many(list, rules.len(), RULES_MAX));
        }
        let actions: &[&str] = match self.allows_restart_all(errors.features()) {
            true => &["Restart", RESTART_ALL],
            false => &["Restart"],
        };
        for (i, rule) in rules.iter().enumerate() {
            let item = list.index(i);
            errors.one_of(text(&rule["action"]), actions, &item.child("action"));
            exit_codes(&rule["exitCodes"], &item.child("exitCodes"), errors);
        }
    }
}

fn rules(container: &Value) -> &[Value] {
    items(&container["restartPolicyRules"])
}

fn exit_codes(codes: &Value, path: &Path, errors: &mut Errors) {
    if !given(codes) {
        errors.required(path, "must be specified");
        return;
    }
    errors.one_of(text(&codes["operator"]), &["In", "NotIn"], &path.child("operator"));
    let count = items(&codes["values"]).len();
    if count > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(path.child("values"), count, EXIT_CODES_MAX));
    }
}

/// Returns true if some rule restarts all containers of the pod.
pub(super) fn can_restart_all(spec: &Value) -> bool {
    let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    containers.flat_map(rules).any(|rule| rule["action"] == RESTART_ALL)
}

/// Returns true if a container is restarted after it exits with this code.
pub(super) fn should_restart(container: &Value, pod_policy: &str, exit_code: i64) -> bool {
    let matches = |rule: &Value| {
        let codes = &rule["exitCodes"];
        let is_listed = items(&codes["values"]).iter().any(|code| int(code) == exit_code);
        is_listed == (codes["operator"] == "In")
    };
    let by_policy = match optional_text(&container["restartPolicy"]).unwrap_or(pod_policy) {
        "Always" => true,
        "OnFailure" => exit_code != 0,
        _ => false,
    };
    by_policy || rules(container).iter().any(matches)
}

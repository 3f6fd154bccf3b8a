//! Restart policies of pods and containers, and container restart rules (KEP-5307, KEP-5532).

use engenho_features::{Feature, Features};
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, Pod};

use crate::pods;

const RESTART_ALL: &str = "RestartAllContainers";

/// The effective restart policy and restart rules of one container.
#[derive(Debug, Clone, Copy)]
pub struct RestartPolicy<'a> {
    policy: &'a str,
    rules: &'a [ContainerRestartRule],
    allows_restart_all: bool,
}

impl<'a> RestartPolicy<'a> {
    /// Returns the container's own policy and rules, or else the pod's policy.
    pub fn of(pod: &'a Pod, container: &'a Container, features: Features) -> Self {
        let (policy, rules) = match container.restart_policy.as_deref() {
            Some(own) if features.enabled(Feature::ContainerRestartRules) => {
                (own, container.restart_policy_rules.as_deref())
            }
            _ => (pods::spec(pod).restart_policy.as_deref().unwrap_or("Always"), None),
        };
        Self {
            policy,
            rules: rules.unwrap_or_default(),
            allows_restart_all: features.enabled(Feature::RestartAllContainersOnContainerExits),
        }
    }

    /// Returns true if only a rule can restart the container.
    pub fn is_never(self) -> bool {
        self.policy == "Never"
    }

    /// Returns true if the container has restart rules.
    pub fn has_rules(self) -> bool {
        !self.rules.is_empty()
    }

    /// Returns true if the container runs again after this exit code.
    pub fn restarts(self, exit_code: i32) -> bool {
        let by_policy = match self.policy {
            "Never" => false,
            "OnFailure" => exit_code != 0,
            _ => true,
        };
        by_policy || self.action(exit_code) == Some("Restart") || self.restarts_all(exit_code)
    }

    /// Returns true if this exit code restarts all containers of the pod.
    pub fn restarts_all(self, exit_code: i32) -> bool {
        self.allows_restart_all && self.action(exit_code) == Some(RESTART_ALL)
    }

    /// Returns true if the container has a rule that restarts all containers of the pod.
    pub(crate) fn can_restart_all(self) -> bool {
        self.allows_restart_all && self.rules.iter().any(|rule| rule.action == RESTART_ALL)
    }

    /// Returns the action of the first matching rule.
    fn action(self, exit_code: i32) -> Option<&'a str> {
        self.rules.iter().find_map(|rule| {
            let codes = rule.exit_codes.as_ref()?;
            let is_listed = codes.values.as_deref().unwrap_or_default().contains(&exit_code);
            let is_match = matches!((codes.operator.as_str(), is_listed), ("In", true) | ("NotIn", false));
            is_match.then_some(rule.action.as_str())
        })
    }
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    #[test]
    fn first_matching_rule_overrides_the_policy() {
        let rules = json!([
            {"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}},
            {"action": RESTART_ALL, "exitCodes": {"operator": "NotIn", "values": [0, 1]}},
        ]);
        let container = json!({"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules});
        let (pod, container): (Pod, Container) = (Pod::default(), serde_json::from_value(container).unwrap());
        let outcomes = |features: Features| {
            let policy = RestartPolicy::of(&pod, &container, features);
            [1, 42, 43].map(|code| (policy.restarts(code), policy.restarts_all(code)))
        };
        assert_eq!(outcomes(Features::V1_34), [(true, false); 3]);
        assert_eq!(
            outcomes(Features::for_version(KubernetesVersion::V1_36)),
            [(false, false), (true, false), (true, true)]
        );
    }
}

//! Evaluation of a Job's `podFailurePolicy` and `successPolicy`.

use k8s_openapi::api::batch::v1::{PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, SuccessPolicy};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::indexes::Indexes;
use crate::pods;

/// Effect of a Pod's failure on its Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The failure counts toward the backoff limit.
    Counts,
    /// The failure is ignored.
    Ignored,
    /// The failure counts, and fails the Pod's index.
    FailsIndex,
    /// The failure counts, and fails the Job with this message.
    FailsJob(String),
}

impl Failure {
    /// Returns the action of the first rule that matches a failed Pod.
    pub(crate) fn of(pod: &Pod, policy: Option<&PodFailurePolicy>) -> Self {
        let rules = policy.map(|policy| policy.rules.as_slice()).unwrap_or_default();
        for (at, rule) in rules.iter().enumerate() {
            let fits = if let Some(asked) = &rule.on_exit_codes {
                exited(pod, asked).map(|(container, code)| {
                    format!(
                        "Container {container} for pod {}/{} failed with exit code {code} matching {} rule at index {at}",
                        pod.metadata.namespace.as_deref().unwrap_or_default(),
                        pods::name(pod),
                        rule.action,
                    )
                })
            } else {
                let asked = rule.on_pod_conditions.as_deref().unwrap_or_default();
                let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
                let is_asked = |type_: &str, status: &str| {
                    asked
                        .iter()
                        .any(|a| a.type_ == type_ && a.status.as_deref() == Some(status))
                };
                conditions.find(|c| is_asked(&c.type_, &c.status)).map(|condition| {
                    format!(
                        "Pod {}/{} has condition {} matching {} rule at index {at}",
                        pod.metadata.namespace.as_deref().unwrap_or_default(),
                        pods::name(pod),
                        condition.type_,
                        rule.action,
                    )
                })
            };
            match (fits, rule.action.as_str()) {
                (None, _) => {}
                (Some(_), "Ignore") => return Self::Ignored,
                (Some(_), "FailIndex") => return Self::FailsIndex,
                (Some(_), "Count") => return Self::Counts,
                (Some(message), "FailJob") => return Self::FailsJob(message),
                (Some(_), _) => {}
            }
        }
        Self::Counts
    }
}

/// Returns the name and exit code of the first container that matches an `onExitCodes` requirement.
fn exited<'p>(pod: &'p Pod, asked: &PodFailurePolicyOnExitCodesRequirement) -> Option<(&'p str, i32)> {
    let fits = |container: &'p ContainerStatus| {
        let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
        let is_meant = asked.container_name.as_ref().is_none_or(|name| *name == container.name);
        let is_asked = match asked.operator.as_str() {
            "In" => asked.values.contains(&code),
            "NotIn" => !asked.values.contains(&code),
            _ => false,
        };
        (is_meant && code != 0 && is_asked).then_some((container.name.as_str(), code))
    };
    pods::containers(pod)
        .iter()
        .chain(pods::init_containers(pod))
        .find_map(fits)
}

/// Returns the condition message if the completed indexes satisfy the success policy.
pub(crate) fn matches_success_policy(
    policy: Option<&SuccessPolicy>,
    done: &Indexes,
    completions: i32,
) -> Option<String> {
    let rules = policy.map(|policy| policy.rules.as_slice()).unwrap_or_default();
    let met = rules.iter().position(|rule| {
        let enough = |have: i32| rule.succeeded_count.is_some_and(|wanted| have >= wanted);
        match &rule.succeeded_indexes {
            Some(wanted) => {
                let wanted = Indexes::parse(wanted, completions);
                let have = wanted.shared(done);
                !wanted.is_empty() && (have == wanted.count() || enough(have))
            }
            None => enough(done.count()),
        }
    });
    met.filter(|_| !done.is_empty())
        .map(|at| format!("Matched rules at index {at}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn first_matching_failure_rule_applies() {
        let policy: PodFailurePolicy = serde_json::from_value(json!({"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [3], "containerName": "main"}},
            {"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [1, 2]}},
            {"action": "Count", "onExitCodes": {"operator": "In", "values": [1]}},
        ]}))
        .unwrap();
        let exit = |name: &str, code: i32| {
            json!({"containerStatuses": [{"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0,
                "state": {"terminated": {"exitCode": code}}}]})
        };
        let disrupted = json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]});
        let message = "Container side for pod ns/p failed with exit code 3 matching FailJob rule at index 2";
        let table: [(Value, Failure); 6] = [
            (disrupted, Failure::Ignored),
            (exit("main", 3), Failure::FailsIndex),
            (exit("side", 3), Failure::FailsJob(message.into())),
            (exit("main", 1), Failure::Counts),
            (exit("main", 0), Failure::Counts),
            (json!({}), Failure::Counts),
        ];
        for (status, expected) in table {
            let pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}, "status": status}));
            assert_eq!(Failure::of(&pod.unwrap(), Some(&policy)), expected, "{status}");
        }
    }

    #[test]
    fn success_policy_matches_indexes_and_counts() {
        let policy = |rules: Value| serde_json::from_value::<SuccessPolicy>(json!({"rules": rules})).unwrap();
        let table = [
            (json!([{"succeededIndexes": "0-2"}]), "0,1", None),
            (json!([{"succeededIndexes": "0-2"}]), "0-2", Some(0)),
            (
                json!([{"succeededIndexes": "0-2", "succeededCount": 1}]),
                "2,3",
                Some(0),
            ),
            (
                json!([{"succeededIndexes": "7"}, {"succeededCount": 2}]),
                "2,3",
                Some(1),
            ),
            (json!([{"succeededCount": 3}]), "2,3", None),
            (json!([]), "2,3", None),
        ];
        for (rules, done, expected) in table {
            let met = matches_success_policy(Some(&policy(rules.clone())), &Indexes::parse(done, 10), 10);
            assert_eq!(
                met,
                expected.map(|at| format!("Matched rules at index {at}")),
                "{rules} {done}"
            );
        }
    }
}

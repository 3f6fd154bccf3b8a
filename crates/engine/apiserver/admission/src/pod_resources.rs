//! Aggregate resource requests and limits of a pod.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::quantity::Quantity;
use serde_json::Value;

use engenho_apimachinery::quantity::amounts::{Amounts, ContainerLifetime, add, largest, of_containers, read};

/// Selects `requests` or `limits`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum List {
    Requests,
    Limits,
}

impl List {
    fn field(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Limits => "limits",
        }
    }
}

/// Returns true if the resource is allowed in pod-level resources.
fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Returns true if the pod has pod-level requests or limits.
pub(crate) fn has_pod_level(pod: &Value) -> bool {
    let resources = &pod["spec"]["resources"];
    let lists = [&resources["requests"], &resources["limits"]];
    lists
        .into_iter()
        .any(|list| fields(list).any(|(name, _)| is_pod_level(name)))
}

/// Returns the pod's total according to its spec alone, without overhead.
pub(crate) fn specified(pod: &Value, list: List) -> Amounts {
    total(pod, list, &BTreeMap::new())
}

/// Returns the pod's total including its overhead and the resources that containers still hold during a resize.
pub(crate) fn effective(pod: &Value, list: List) -> Amounts {
    let status = &pod["status"];
    let statuses = items(&status["containerStatuses"])
        .iter()
        .chain(items(&status["initContainerStatuses"]));
    let by_name = statuses.map(|status| (text(&status["name"]), status)).collect();
    let mut total = total(pod, list, &by_name);
    let mut overhead = read(&pod["spec"]["overhead"]);
    if list == List::Limits {
        overhead.retain(|name, _| total.get(name).is_some_and(|limit| *limit != Quantity::ZERO));
    }
    add(&mut total, &overhead);
    total
}

fn total(pod: &Value, list: List, statuses: &BTreeMap<&str, &Value>) -> Amounts {
    let spec = &pod["spec"];
    let resize_infeasible = is_resize_infeasible(pod);
    let of = |container: &Value, runs: ContainerLifetime| match statuses.get(text(&container["name"])) {
        Some(status) if runs == ContainerLifetime::LongRunning && !status["resources"].is_null() => {
            actual(container, status, list, resize_infeasible)
        }
        _ => read(&container["resources"][list.field()]),
    };
    let mut total = of_containers(items(&spec["containers"]), items(&spec["initContainers"]), of);
    let own = read(&spec["resources"][list.field()]);
    total.extend(own.into_iter().filter(|(name, _)| is_pod_level(name)));
    total
}

/// Returns the larger of a container's desired and actual resources, or the actual ones if its resize is infeasible.
fn actual(container: &Value, status: &Value, list: List, resize_infeasible: bool) -> Amounts {
    let mut held = read(&status["resources"][list.field()]);
    if list == List::Requests {
        largest(&mut held, &read(&status["allocatedResources"]));
    }
    if !resize_infeasible {
        largest(&mut held, &read(&container["resources"][list.field()]));
    }
    held
}

fn is_resize_infeasible(pod: &Value) -> bool {
    items(&pod["status"]["conditions"])
        .iter()
        .any(|condition| text(&condition["type"]) == "PodResizePending" && text(&condition["reason"]) == "Infeasible")
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_apimachinery::quantity::amounts::written;
    use serde_json::json;

    fn cpu(amount: &str) -> Value {
        json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}})
    }

    fn both(pod: &Value) -> [Value; 2] {
        [List::Requests, List::Limits].map(|list| Value::Object(written(&effective(pod, list))))
    }

    #[test]
    fn total_is_max_of_running_containers_and_init_peak() {
        let pod = json!({"spec": {
            "containers": [{"resources": cpu("1")}, {"resources": cpu("500m")}],
            "initContainers": [
                {"resources": cpu("2")},
                {"resources": cpu("1"), "restartPolicy": "Always"},
                {"resources": cpu("4")},
            ],
        }});
        assert_eq!(both(&pod), [json!({"cpu": "5"}), json!({"cpu": "5"})]);
    }

    #[test]
    fn pod_level_resources_override_container_total() {
        let pod = json!({"spec": {
            "containers": [{"resources": {"requests": {"cpu": "1", "a.b/c": "1"}}}],
            "resources": {"requests": {"cpu": "3", "a.b/c": "9"}},
        }});
        assert!(has_pod_level(&pod));
        assert_eq!(both(&pod), [json!({"cpu": "3", "a.b/c": "1"}), json!({})]);
    }

    #[test]
    fn overhead_is_added_to_requests_and_non_zero_limits() {
        let mut pod = json!({"spec": {
            "containers": [{"resources": cpu("1")}],
            "overhead": {"cpu": "250m", "memory": "1Mi"},
        }});
        assert_eq!(
            both(&pod),
            [json!({"cpu": "1250m", "memory": "1Mi"}), json!({"cpu": "1250m"})]
        );
        assert_eq!(
            Value::Object(written(&specified(&pod, List::Requests))),
            json!({"cpu": "1"})
        );
        pod["spec"]["containers"] = json!([{"resources": {"limits": {"cpu": "0"}}}]);
        assert_eq!(
            both(&pod),
            [json!({"cpu": "250m", "memory": "1Mi"}), json!({"cpu": "0"})]
        );
    }

    #[test]
    fn pending_resize_counts_larger_of_spec_and_status() {
        let mut pod = json!({
            "spec": {"containers": [{"name": "c", "resources": cpu("1")}]},
            "status": {"containerStatuses": [
                {"name": "c", "resources": cpu("2"), "allocatedResources": {"cpu": "3"}},
            ]},
        });
        assert_eq!(both(&pod), [json!({"cpu": "3"}), json!({"cpu": "2"})]);
        pod["spec"]["containers"][0]["resources"] = cpu("4");
        assert_eq!(both(&pod), [json!({"cpu": "4"}), json!({"cpu": "4"})]);
        pod["status"]["conditions"] = json!([{"type": "PodResizePending", "reason": "Infeasible"}]);
        assert_eq!(both(&pod), [json!({"cpu": "3"}), json!({"cpu": "2"})]);
    }
}

//! Effective resource requests and limits of a pod.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use crate::pods;

/// Parses an API resource list, skipping invalid quantities.
pub(crate) fn read(written: Option<&BTreeMap<String, ApiQuantity>>) -> Amounts {
    let all = written.into_iter().flatten();
    all.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&amount.0).ok()?)))
        .collect()
}

/// Formats amounts as an API resource list.
pub(crate) fn written(amounts: &Amounts) -> BTreeMap<String, ApiQuantity> {
    let write = |(name, amount): (&String, &Quantity)| (name.clone(), ApiQuantity(amount.to_string()));
    amounts.iter().map(write).collect()
}

/// Selects requests or limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum List {
    Requests,
    Limits,
}

impl List {
    pub(crate) fn of(self, resources: Option<&ResourceRequirements>) -> Amounts {
        read(resources.and_then(|resources| match self {
            Self::Requests => resources.requests.as_ref(),
            Self::Limits => resources.limits.as_ref(),
        }))
    }
}

/// Returns the amount of one resource, or zero if it is absent.
pub(crate) fn amount(amounts: &Amounts, name: &str) -> Quantity {
    amounts.get(name).copied().unwrap_or(Quantity::ZERO)
}

/// Returns the pod-level resources (`spec.resources`), restricted to CPU, memory and huge pages.
pub(crate) fn of_pod(pod: &Pod, list: List) -> Amounts {
    let mut own = list.of(pods::spec(pod).resources.as_ref());
    own.retain(|name, _| matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-"));
    own
}

/// Returns the peak of the containers' resources: the sum of regular containers and sidecars, or the largest init
/// container plus the sidecars started before it.
pub(crate) fn containers_alone(pod: &Pod, list: List) -> Amounts {
    let spec = pods::spec(pod);
    let of = |container: &Container| list.of(container.resources.as_ref());
    let mut total = Amounts::new();
    for container in &spec.containers {
        amounts::add(&mut total, &of(container));
    }
    let (mut sidecars, mut starting) = (Amounts::new(), Amounts::new());
    for container in spec.init_containers.iter().flatten() {
        let mut now = of(container);
        if pods::is_sidecar(container) {
            amounts::add(&mut total, &now);
            amounts::add(&mut sidecars, &now);
            amounts::largest(&mut starting, &sidecars);
        } else {
            amounts::add(&mut now, &sidecars);
            amounts::largest(&mut starting, &now);
        }
    }
    amounts::largest(&mut total, &starting);
    total
}

/// Like [`containers_alone`], but pod-level resources take precedence.
pub(crate) fn of_containers(pod: &Pod, list: List) -> Amounts {
    let mut total = containers_alone(pod, list);
    total.extend(of_pod(pod, list));
    total
}

/// Returns a pod's effective requests: those of its containers or the pod-level ones, plus overhead.
pub fn requests(pod: &Pod) -> Amounts {
    let mut total = of_containers(pod, List::Requests);
    amounts::add(&mut total, &overhead(pod));
    total
}

/// Returns a pod's effective limits. Overhead is added only to limited resources. A resource is summed even if some
/// container has no limit on it: see [`cgroups::pod_values`](crate::cgroups::pod_values) for the enforced limits.
pub fn limits(pod: &Pod) -> Amounts {
    let mut total = of_containers(pod, List::Limits);
    let mut more = overhead(pod);
    more.retain(|name, _| amount(&total, name) != Quantity::ZERO);
    amounts::add(&mut total, &more);
    total
}

/// Returns the pod's RuntimeClass overhead.
pub(crate) fn overhead(pod: &Pod) -> Amounts {
    read(pods::spec(pod).overhead.as_ref())
}

/// Returns whether a resource is an extended resource, such as `example.com/gpu`.
pub(crate) fn is_extended(resource: &str) -> bool {
    resource
        .split_once('/')
        .is_some_and(|(domain, _)| !domain.ends_with("kubernetes.io"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn text(amounts: &Amounts) -> Value {
        serde_json::to_value(written(amounts)).unwrap()
    }

    #[test]
    fn pod_requests_are_the_peak_of_init_and_regular_containers() {
        let with = |cpu: &str| json!({"name": cpu, "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}});
        let mut sidecar = with("100m");
        sidecar["restartPolicy"] = "Always".into();
        let mut pod = json!({"spec": {
            "containers": [with("1"), with("500m")],
            "initContainers": [with("1700m"), sidecar, with("2")],
            "overhead": {"cpu": "10m", "memory": "1Mi"},
        }});
        let parsed: Pod = serde_json::from_value(pod.clone()).unwrap();
        assert_eq!(text(&requests(&parsed)), json!({"cpu": "2110m", "memory": "1Mi"}));
        assert_eq!(text(&limits(&parsed)), json!({"cpu": "2110m"}));
        pod["spec"]["resources"] = json!({"requests": {"cpu": "3", "example.com/x": "1"}});
        let parsed: Pod = serde_json::from_value(pod).unwrap();
        assert_eq!(text(&requests(&parsed)), json!({"cpu": "3010m", "memory": "1Mi"}));
    }
}

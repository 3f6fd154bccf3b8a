//! What a pod asks for and may use, all containers together.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;

use crate::pods;

/// Amounts as objects hold them; what cannot be read is left out.
pub(crate) fn read(written: Option<&BTreeMap<String, Written>>) -> Amounts {
    let all = written.into_iter().flatten();
    all.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&amount.0).ok()?)))
        .collect()
}

/// Amounts as objects hold them.
pub(crate) fn written(amounts: &Amounts) -> BTreeMap<String, Written> {
    let write = |(name, amount): (&String, &Quantity)| (name.clone(), Written(amount.to_string()));
    amounts.iter().map(write).collect()
}

/// One of the two lists of resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum List {
    Requests,
    Limits,
}

impl List {
    pub fn of(self, resources: Option<&ResourceRequirements>) -> Amounts {
        read(resources.and_then(|resources| match self {
            Self::Requests => resources.requests.as_ref(),
            Self::Limits => resources.limits.as_ref(),
        }))
    }
}

/// The amount of one resource; nothing if it isn't there.
pub(crate) fn amount(amounts: &Amounts, name: &str) -> Quantity {
    amounts.get(name).copied().unwrap_or(Quantity::ZERO)
}

/// What the pod as a whole says of resources that it can say something of.
pub(crate) fn of_pod(pod: &Pod, list: List) -> Amounts {
    let mut own = list.of(pods::spec(pod).resources.as_ref());
    own.retain(|name, _| matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-"));
    own
}

/// What containers have at once: all that run on, or the largest that runs before them with the sidecars started by
/// then.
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

/// The same, but what the pod says as a whole takes the place of that.
pub(crate) fn of_containers(pod: &Pod, list: List) -> Amounts {
    let mut total = containers_alone(pod, list);
    total.extend(of_pod(pod, list));
    total
}

/// What a pod asks for: its containers, or what it says as a whole, and the overhead of its runtime.
pub fn requests(pod: &Pod) -> Amounts {
    let mut total = of_containers(pod, List::Requests);
    amounts::add(&mut total, &overhead(pod));
    total
}

/// What a pod may use. Overhead counts where there is a limit. A resource that one container has no limit on is in the
/// sum all the same: see [`cgroups::pod_values`](crate::cgroups::pod_values) for limits that hold.
pub fn limits(pod: &Pod) -> Amounts {
    let mut total = of_containers(pod, List::Limits);
    let mut more = overhead(pod);
    more.retain(|name, _| amount(&total, name) != Quantity::ZERO);
    amounts::add(&mut total, &more);
    total
}

/// What the runtime itself takes for the pod.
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
    fn containers_at_once_or_the_largest_before_them() {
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

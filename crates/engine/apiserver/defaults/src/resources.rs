//! Defaults of resource lists: rounding, requests derived from limits, and pod-level resources.

use serde_json::Value;

use crate::fields::{Fields, add_missing, is_empty_or_missing, object};
use engenho_apimachinery::quantity::amounts::{Amounts, of_containers, read, written};
use engenho_apimachinery::quantity::{Quantity, is_simple};

/// The resource lists in the `resources` of a container or claim.
const REQUIREMENTS: [&str; 2] = ["limits", "requests"];
/// Prefix of huge page resource names.
const HUGE_PAGES: &str = "hugepages-";

/// Rounds the quantities in each of `lists` up to milli-units. Invalid quantities are left for validation.
pub(crate) fn round(map: &mut Fields, lists: &[&str]) {
    for list in lists {
        for value in object(map, list).into_iter().flat_map(Fields::values_mut) {
            let amount = match &*value {
                Value::Null => Ok(Quantity::ZERO),
                Value::String(text) if is_simple(text) => continue,
                given => Quantity::read(given),
            };
            if let Ok(amount) = amount {
                let rounded = amount.in_milli();
                let exact = engenho_apimachinery::quantity::stored(value)
                    .ok()
                    .filter(|_| rounded == amount);
                *value = exact.unwrap_or_else(|| rounded.to_string()).into();
            }
        }
    }
}

/// Rounds the limits and requests in `resources`.
pub(crate) fn round_requirements(map: &mut Fields) {
    if let Some(resources) = object(map, "resources") {
        round(resources, &REQUIREMENTS);
    }
}

/// Defaults a container's missing requests to its limits.
pub(crate) fn requests_from_limits(container: &mut Fields) {
    if let Some(resources) = object(container, "resources") {
        let limits = resources.get("limits").and_then(Value::as_object).cloned();
        add_missing(resources, "requests", limits.as_ref());
    }
}

/// Defaults pod-level limits and requests from each other and from the containers.
///
/// Must run after [`requests_from_limits`] for every container.
pub(crate) fn pod_level(spec: &mut Fields) {
    pod_level_requests(spec, true);
}

/// Like [`pod_level`], but requests are also completed without pod-level limits. A resource that every container limits
/// then gets their sum as its limit, or its request if that is higher.
pub(crate) fn complete_pod_level(spec: &mut Fields) {
    pod_level_requests(spec, false);
    let Some(resources) = spec.get("resources") else { return };
    let requests = read(&resources["requests"]);
    let is_limited = |name: &String| {
        let lists = ["initContainers", "containers", "ephemeralContainers"].into_iter();
        let mut containers = lists.filter_map(|list| spec.get(list)?.as_array()).flatten();
        containers.all(|container| !container["resources"]["limits"][name].is_null())
    };
    let mut limits = aggregate(spec, "limits");
    limits.retain(|name, limit| {
        let request = requests.get(name);
        *limit = request.map_or(*limit, |request| (*limit).max(*request));
        request.is_some() && is_pod_level(name) && is_limited(name)
    });
    if let Some(resources) = object(spec, "resources") {
        add_missing(resources, "limits", Some(&written(&limits)));
    }
}

fn pod_level_requests(spec: &mut Fields, needs_limits: bool) {
    let partly_set =
        object(spec, "resources").is_some_and(|r| REQUIREMENTS.iter().any(|list| !is_empty_or_missing(r, list)));
    if !partly_set {
        return;
    }
    let limits = aggregate(spec, "limits");
    let requests = aggregate(spec, "requests");
    let Some(resources) = object(spec, "resources") else {
        return;
    };
    let requested = |name: &String| {
        resources
            .get("requests")
            .and_then(Value::as_object)
            .is_some_and(|r| r.contains_key(name))
    };
    let mut huge = limits;
    huge.retain(|name, _| name.starts_with(HUGE_PAGES) && !requested(name));
    add_missing(resources, "limits", Some(&written(&huge)));

    if needs_limits && is_empty_or_missing(resources, "limits") {
        return;
    }
    let mut shared = requests;
    shared.retain(|name, _| is_overcommittable(name));
    add_missing(resources, "requests", Some(&written(&shared)));
    let limits: Option<Fields> = resources.get("limits").and_then(Value::as_object).map(|limits| {
        let known = limits.iter().filter(|(name, _)| is_pod_level(name));
        known.map(|(name, amount)| (name.clone(), amount.clone())).collect()
    });
    add_missing(resources, "requests", limits.as_ref());
}

fn is_pod_level(name: &str) -> bool {
    is_overcommittable(name) || name.starts_with(HUGE_PAGES)
}

/// Returns true for the pod-level resources that can be overcommitted.
fn is_overcommittable(name: &str) -> bool {
    matches!(name, "cpu" | "memory")
}

/// Returns the aggregate `requests` or `limits` of a pod's containers.
fn aggregate(spec: &Fields, list: &str) -> Amounts {
    let containers = |field: &str| spec.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    of_containers(
        containers("containers"),
        containers("initContainers"),
        |container, _| read(&container["resources"][list]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn completed(spec: Value) -> Value {
        let mut spec = spec.as_object().cloned().unwrap_or_default();
        pod_level(&mut spec);
        spec.remove("resources").unwrap_or_default()
    }

    #[test]
    fn pod_requests_default_to_pod_limits() {
        let limits = json!({"cpu": "1", "memory": "1Gi", "example.com/x": "1"});
        let resources = completed(json!({"containers": [{}], "resources": {"limits": limits}}));
        assert_eq!(
            resources,
            json!({"limits": limits, "requests": {"cpu": "1", "memory": "1Gi"}})
        );
    }

    #[test]
    fn pod_requests_default_to_container_aggregate() {
        let of = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let resources = completed(json!({
            "containers": [{"resources": of("100m")}, {"resources": of("200m")}],
            "initContainers": [
                {"resources": of("50m"), "restartPolicy": "Always"},
                {"resources": of("1")},
            ],
            "resources": {"limits": {"cpu": "2", "memory": "1Gi"}},
        }));
        assert_eq!(resources["requests"], json!({"cpu": "1050m", "memory": "1Gi"}));
    }

    #[test]
    fn pod_huge_page_limits_default_to_container_aggregate() {
        let container = json!({"resources": {"limits": {"hugepages-2Mi": "4Mi", "cpu": "1"}}});
        let resources = completed(json!({
            "containers": [container, container],
            "resources": {"requests": {"cpu": "1"}},
        }));
        let expected = json!({"limits": {"hugepages-2Mi": "8Mi"}, "requests": {"cpu": "1", "hugepages-2Mi": "8Mi"}});
        assert_eq!(resources, expected);
    }

    #[test]
    fn pod_resources_without_limits_are_unchanged() {
        assert_eq!(completed(json!({"containers": [{}]})), Value::Null);
        assert_eq!(completed(json!({"resources": {}})), json!({}));
        assert_eq!(completed(json!({"resources": "x"})), json!("x"));
        let only_requests = json!({"requests": {"cpu": "1"}});
        assert_eq!(completed(json!({"resources": only_requests})), only_requests);
    }

    #[test]
    fn valid_quantities_are_rounded_and_invalid_ones_kept() {
        let mut map = json!({"resources": {"limits": {"cpu": "0.0001", "memory": 1024, "x": "?"}, "requests": []}});
        round_requirements(map.as_object_mut().unwrap());
        let expected = json!({"limits": {"cpu": "1m", "memory": "1024", "x": "?"}, "requests": []});
        assert_eq!(map["resources"], expected);
    }

    #[test]
    fn fixed_defaulting_completes_requests_and_the_limits_that_all_containers_have() {
        let container = |limits: Value| json!({"resources": {"requests": {"memory": "1Mi"}, "limits": limits}});
        let containers = [
            container(json!({"cpu": "1", "memory": "2Mi"})),
            container(json!({"cpu": "1"})),
        ];
        for (request, limit) in [("1", "2"), ("3", "3")] {
            let mut pod = json!({"spec": {"containers": containers, "resources": {"requests": {"cpu": request}}}});
            crate::pod_level_resources(&mut pod);
            let expected = json!({"requests": {"cpu": request, "memory": "2Mi"}, "limits": {"cpu": limit}});
            assert_eq!(pod["spec"]["resources"], expected);
        }
        let mut pod = json!({"spec": {"containers": containers, "resources": {}}});
        crate::pod_level_resources(&mut pod);
        assert_eq!(pod["spec"]["resources"], json!({}));
    }
}

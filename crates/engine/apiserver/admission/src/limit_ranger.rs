//! The LimitRanger admission plugin: applies the default requests and limits of a namespace's LimitRanges, and enforces
//! their bounds on containers, pods and claims.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{ensure_object, items, items_mut, set, text};
use engenho_apimachinery::quantity::Quantity;
use serde_json::Value;

use crate::pod_resources::{List, specified};
use crate::{AdmissionError, Lookup, Operation, Outcome, Request};
use engenho_apimachinery::quantity::amounts::{Amounts, read, written};

/// The pod annotation that records which defaults were applied.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// Larger quantities are compared in whole units, because their milli-values overflow 64 bits.
const MAX_MILLI_VALUE: i64 = i64::MAX / 1000;
/// The container lists that limits apply to, with their names in the annotation.
const CONTAINERS: [(&str, &str); 2] = [("containers", "container"), ("initContainers", "init container")];

pub(crate) fn mutate<L: Lookup>(
    request: &Request<'_>,
    object: &mut Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    if !is_limited(request, old) || request.resource != "pods" {
        return Ok(());
    }
    for range in ranges(request, lookup)? {
        complete(object, &range);
    }
    Ok(())
}

pub(crate) fn validate<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Outcome<L::Error> {
    if !is_limited(request, old) {
        return Ok(());
    }
    for range in ranges(request, lookup)? {
        let mut errors = Vec::new();
        for limit in items(&range["spec"]["limits"]) {
            let bounds = Bounds::of(limit);
            match (request.resource, bounds.kind) {
                ("pods", "Container") => {
                    for (list, _) in CONTAINERS {
                        for container in items(&object["spec"][list]) {
                            let resources = &container["resources"];
                            bounds.check(&read(&resources["requests"]), &read(&resources["limits"]), &mut errors);
                        }
                    }
                }
                ("pods", "Pod") => {
                    let [requests, limits] = [List::Requests, List::Limits].map(|list| specified(object, list));
                    bounds.check(&requests, &limits, &mut errors);
                }
                ("persistentvolumeclaims", "PersistentVolumeClaim") => {
                    bounds.check_claim(&read(&object["spec"]["resources"]["requests"]), &mut errors);
                }
                _ => {}
            }
        }
        if !errors.is_empty() {
            return Err(AdmissionError::forbidden(joined(errors)));
        }
    }
    Ok(())
}

/// Returns true if the plugin handles this request. A pod's resources change only on create and resize.
fn is_limited(request: &Request<'_>, old: Option<&Value>) -> bool {
    if old.is_some_and(|old| !old["metadata"]["deletionTimestamp"].is_null()) || !request.group.is_empty() {
        return false;
    }
    matches!(
        (request.resource, request.subresource, request.operation),
        ("pods", "", Operation::Create)
            | ("pods", "resize", Operation::Update)
            | ("persistentvolumeclaims", "", Operation::Create | Operation::Update)
    )
}

fn ranges<L: Lookup>(request: &Request<'_>, lookup: &L) -> Result<Vec<Value>, L::Error> {
    lookup.list("", "limitranges", request.namespace)
}

/// Applies a LimitRange's default requests and limits to the containers of a pod.
fn complete(pod: &mut Value, range: &Value) {
    let (mut limits, mut requests) = (Amounts::new(), Amounts::new());
    for limit in items(&range["spec"]["limits"]) {
        if text(&limit["type"]) == "Container" {
            requests.extend(read(&limit["defaultRequest"]));
            limits.extend(read(&limit["default"]));
        }
    }
    let mut notes = Vec::new();
    let Some(spec) = pod.get_mut("spec") else {
        return;
    };
    for (list, what) in CONTAINERS {
        for container in items_mut(spec, list) {
            for (field, word, defaults) in [("requests", "request", &requests), ("limits", "limit", &limits)] {
                let given = fill(container, field, defaults);
                if !given.is_empty() {
                    let container = text(&container["name"]);
                    notes.push(format!("{} {word} for {what} {container}", given.join(", ")));
                }
            }
        }
    }
    if notes.is_empty() {
        return;
    }
    if let Some(annotations) =
        ensure_object(pod, "metadata").and_then(|metadata| ensure_object(metadata, "annotations"))
    {
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        set(annotations, ANNOTATION, note);
    }
}

/// Adds the missing defaults to a container's `requests` or `limits`, and returns their names.
fn fill(container: &mut Value, list: &str, defaults: &Amounts) -> Vec<String> {
    let known = &container["resources"][list];
    let missing = |name: &String| known.get(name).is_none();
    let missing: Vec<String> = defaults.keys().filter(|name| missing(name)).cloned().collect();
    if missing.is_empty() {
        return missing;
    }
    let target = ensure_object(container, "resources").and_then(|resources| ensure_object(resources, list));
    let Some(target) = target.and_then(Value::as_object_mut) else {
        return Vec::new();
    };
    let new = written(defaults).into_iter().filter(|(name, _)| missing.contains(name));
    target.extend(new);
    missing
}

/// The bounds of one LimitRange item.
struct Bounds<'a> {
    kind: &'a str,
    min: Amounts,
    max: Amounts,
    ratio: Amounts,
}

impl<'a> Bounds<'a> {
    fn of(limit: &'a Value) -> Self {
        Self {
            kind: text(&limit["type"]),
            min: read(&limit["min"]),
            max: read(&limit["max"]),
            ratio: read(&limit["maxLimitRequestRatio"]),
        }
    }

    fn check(&self, requests: &Amounts, limits: &Amounts, errors: &mut Vec<String>) {
        let each = |bounds: &Amounts, check: &dyn Fn(&str, Quantity, RequestAndLimit) -> Option<String>| {
            let errors = bounds
                .iter()
                .filter_map(|(name, bound)| check(name, *bound, RequestAndLimit::of(name, requests, limits)));
            errors.collect::<Vec<String>>()
        };
        errors.extend(each(&self.min, &|name, bound, pair| self.below(name, bound, pair)));
        errors.extend(each(&self.max, &|name, bound, pair| self.above(name, bound, pair)));
        errors.extend(each(&self.ratio, &|name, bound, pair| self.apart(name, bound, pair)));
    }

    /// Checks a PersistentVolumeClaim, of which only the requests count.
    fn check_claim(&self, requests: &Amounts, errors: &mut Vec<String>) {
        let none = Amounts::new();
        for (name, bound) in &self.min {
            errors.extend(self.below(name, *bound, RequestAndLimit::of(name, requests, &none)));
        }
        for (name, bound) in &self.max {
            let start = format!("maximum {name} usage per {} is {bound}", self.kind);
            errors.extend(match requests.get(name) {
                None => Some(format!("{start}.  No request is specified")),
                Some(request) if exceeds(*request, *bound) => Some(format!("{start}, but request is {request}")),
                Some(_) => None,
            });
        }
    }

    fn below(&self, name: &str, bound: Quantity, pair: RequestAndLimit) -> Option<String> {
        let start = format!("minimum {name} usage per {} is {bound}", self.kind);
        let (request, limit, bound) = pair.values(bound);
        match (pair.request, pair.limit) {
            (None, _) => Some(format!("{start}.  No request is specified")),
            (Some(given), _) if request < bound => Some(format!("{start}, but request is {given}")),
            (_, Some(given)) if limit < bound => Some(format!("{start}, but limit is {given}")),
            _ => None,
        }
    }

    fn above(&self, name: &str, bound: Quantity, pair: RequestAndLimit) -> Option<String> {
        let start = format!("maximum {name} usage per {} is {bound}", self.kind);
        let (request, limit, bound) = pair.values(bound);
        match (pair.request, pair.limit) {
            (_, None) => Some(format!("{start}.  No limit is specified")),
            (_, Some(given)) if limit > bound => Some(format!("{start}, but limit is {given}")),
            (Some(given), _) if request > bound => Some(format!("{start}, but request is {given}")),
            _ => None,
        }
    }

    fn apart(&self, name: &str, bound: Quantity, pair: RequestAndLimit) -> Option<String> {
        let start = format!("{name} max limit to request ratio per {} is {bound}", self.kind);
        let (request, limit, _) = pair.values(bound);
        if request == 0 {
            return Some(format!("{start}, but no request is specified or request is 0"));
        }
        if limit == 0 {
            return Some(format!("{start}, but no limit is specified or limit is 0"));
        }
        let ratio = limit as f64 / request as f64;
        let exceeds = match bound.value() <= MAX_MILLI_VALUE {
            true => ratio * 1000.0 > bound.milli_value() as f64,
            false => ratio > bound.value() as f64,
        };
        exceeds.then(|| format!("{start}, but provided ratio is {ratio:.6}"))
    }
}

/// The request and the limit of one resource.
#[derive(Clone, Copy)]
struct RequestAndLimit {
    request: Option<Quantity>,
    limit: Option<Quantity>,
}

impl RequestAndLimit {
    fn of(name: &str, requests: &Amounts, limits: &Amounts) -> Self {
        Self {
            request: requests.get(name).copied(),
            limit: limits.get(name).copied(),
        }
    }

    /// Returns request, limit and bound in milli-units, or in whole units if any would overflow.
    fn values(self, bound: Quantity) -> (i64, i64, i64) {
        let all = [
            self.request.unwrap_or(Quantity::ZERO),
            self.limit.unwrap_or(Quantity::ZERO),
            bound,
        ];
        let fits = all.iter().all(|amount| amount.value() <= MAX_MILLI_VALUE);
        let [request, limit, bound] = all.map(|amount| if fits { amount.milli_value() } else { amount.value() });
        (request, limit, bound)
    }
}

fn exceeds(request: Quantity, bound: Quantity) -> bool {
    let pair = RequestAndLimit {
        request: Some(request),
        limit: None,
    };
    let (request, _, bound) = pair.values(bound);
    request > bound
}

/// Joins distinct messages as upstream's aggregate error does.
pub(crate) fn joined(errors: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    let errors: Vec<String> = errors.into_iter().filter(|fault| seen.insert(fault.clone())).collect();
    match errors.as_slice() {
        [only] => only.clone(),
        all => format!("[{}]", all.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup::tests::{FakeStore, pods, rejection, request};
    use serde_json::json;

    fn stored(limits: Value) -> FakeStore {
        let range = json!({"metadata": {"name": "r", "namespace": "n"}, "spec": {"limits": limits}});
        FakeStore::of(&[("", "limitranges", range)])
    }

    fn checked(limit: Value, spec: Value) -> String {
        let pod = json!({"spec": spec});
        rejection(validate(
            &pods(Operation::Create, ""),
            &pod,
            None,
            &stored(json!([limit])),
        ))
    }

    #[test]
    fn container_defaults_are_applied_and_annotated() {
        let stored = stored(json!([
            {"type": "Container", "default": {"cpu": "1", "memory": "1Gi"}, "defaultRequest": {"cpu": "0.1"}},
            {"type": "Pod", "default": {"x": "1"}},
        ]));
        let mut pod = json!({"spec": {
            "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "2"}, "requests": {"cpu": "2"}}}],
            "initContainers": [{"name": "i", "resources": {"limits": {"cpu": "1", "memory": "1"}}}],
        }});
        mutate(&pods(Operation::Create, ""), &mut pod, None, &stored).unwrap();
        let all = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m"}});
        assert_eq!(pod["spec"]["containers"][0]["resources"], all);
        let some = json!({"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "2"}});
        assert_eq!(pod["spec"]["containers"][1]["resources"], some);
        assert_eq!(
            pod["spec"]["initContainers"][0]["resources"]["requests"],
            json!({"cpu": "100m"})
        );
        let note = "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; \
                    memory limit for container b; cpu request for init container i";
        assert_eq!(pod["metadata"]["annotations"], json!({ANNOTATION: note}));

        let before = pod.clone();
        mutate(&pods(Operation::Create, ""), &mut pod, None, &stored).unwrap();
        assert_eq!(pod, before);
    }

    #[test]
    fn container_outside_min_max_or_ratio_is_rejected() {
        let container = |requests: Value, limits: Value| json!({"containers": [{"resources": {"requests": requests, "limits": limits}}]});
        let cpu = |amount: &str| json!({"cpu": amount});
        let of = |bound: &str, value: &str| json!({"type": "Container", bound: {"cpu": value}});
        let ratio = "cpu max limit to request ratio per Container is 2";
        let table = [
            (of("min", "500m"), container(cpu("500m"), cpu("1")), ""),
            (
                of("min", "500m"),
                container(json!({}), cpu("1")),
                "minimum cpu usage per Container is 500m.  No request is specified",
            ),
            (
                of("min", "500m"),
                container(cpu("0.1"), cpu("1")),
                "minimum cpu usage per Container is 500m, but request is 100m",
            ),
            (
                of("max", "1"),
                container(cpu("1"), json!({})),
                "maximum cpu usage per Container is 1.  No limit is specified",
            ),
            (
                of("max", "1"),
                container(cpu("1"), cpu("2")),
                "maximum cpu usage per Container is 1, but limit is 2",
            ),
            (
                of("max", "1"),
                container(cpu("2"), cpu("1")),
                "maximum cpu usage per Container is 1, but request is 2",
            ),
            (of("maxLimitRequestRatio", "2"), container(cpu("1"), cpu("2")), ""),
            (
                of("maxLimitRequestRatio", "2"),
                container(cpu("1"), cpu("2.5")),
                &format!("{ratio}, but provided ratio is 2.500000"),
            ),
            (
                of("maxLimitRequestRatio", "2"),
                container(json!({}), cpu("2")),
                &format!("{ratio}, but no request is specified or request is 0"),
            ),
            (
                of("maxLimitRequestRatio", "2"),
                container(cpu("1"), cpu("0")),
                &format!("{ratio}, but no limit is specified or limit is 0"),
            ),
        ];
        for (limit, spec, expected) in table {
            assert_eq!(checked(limit, spec), expected);
        }
    }

    #[test]
    fn pod_total_outside_bounds_is_rejected() {
        let one = json!({"resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}});
        let limit = json!({"type": "Pod", "max": {"cpu": "1"}, "min": {"memory": "1Mi"}});
        let expected = "[minimum memory usage per Pod is 1Mi.  No request is specified, \
                        maximum cpu usage per Pod is 1, but limit is 2]";
        assert_eq!(checked(limit, json!({"containers": [one, one]})), expected);
    }

    #[test]
    fn duplicate_error_is_reported_once() {
        let limit = json!({"type": "Container", "max": {"cpu": "1"}});
        assert_eq!(
            checked(limit, json!({"containers": [{}, {}]})),
            "maximum cpu usage per Container is 1.  No limit is specified"
        );
    }

    #[test]
    fn claim_outside_bounds_is_rejected() {
        let stored =
            stored(json!([{"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}]));
        let of = |resources: Value| {
            let mut request = request(Operation::Update, "", "persistentvolumeclaims");
            request.namespace = "n";
            rejection(validate(
                &request,
                &json!({"spec": {"resources": resources}}),
                None,
                &stored,
            ))
        };
        let size = |size: &str| json!({"requests": {"storage": size}});
        let start = "usage per PersistentVolumeClaim is";
        assert_eq!(of(size("1.5Gi")), "");
        assert_eq!(
            of(size("1Mi")),
            format!("minimum storage {start} 1Gi, but request is 1Mi")
        );
        assert_eq!(
            of(size("3Gi")),
            format!("maximum storage {start} 2Gi, but request is 3Gi")
        );
        assert_eq!(
            of(json!({})),
            format!(
                "[minimum storage {start} 1Gi.  No request is specified, maximum storage {start} 2Gi.  No request is specified]"
            )
        );
    }

    #[test]
    fn only_pod_create_and_resize_are_checked() {
        let limit = json!([{"type": "Container", "max": {"cpu": "1"}}]);
        let pod = json!({"spec": {"containers": [{}]}});
        let of = |operation, subresource: &str, old: Option<&Value>| {
            !rejection(validate(
                &pods(operation, subresource),
                &pod,
                old,
                &stored(limit.clone()),
            ))
            .is_empty()
        };
        assert!(of(Operation::Create, "", None) && of(Operation::Update, "resize", Some(&pod)));
        assert!(!of(Operation::Update, "", Some(&pod)) && !of(Operation::Create, "binding", None));
        let going = json!({"metadata": {"deletionTimestamp": "2025-01-01T00:00:00Z"}});
        assert!(!of(Operation::Update, "resize", Some(&going)));
    }
}

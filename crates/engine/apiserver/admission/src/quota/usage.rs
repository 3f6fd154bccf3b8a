//! Quota evaluators: the usage of an object of each kind, by quota resource name.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::quantity::Quantity;
use serde_json::Value;

use super::extended::{DEVICES, ExtendedResources, REQUESTS};
use super::scopes::{Scope, is_terminating};
use crate::Operation;
use crate::claim_resize::class;
use crate::pod_resources::{List, effective, has_pod_level};
use engenho_apimachinery::quantity::amounts::{Amounts, add, largest, read};

const HUGE_PAGES: &str = "hugepages-";
/// Follows a StorageClass name in the quota names for claims of that class.
const STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";
/// Maximum number of devices in one allocation. Allocation mode `All` is charged this many.
const DEVICES_MAX: i64 = 32;
/// Compute resources, whose requests are charged both under their own name and with `requests.`.
const COMPUTE: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// A quota on one of these requires every container to specify it. Upstream will not extend this list.
const REQUIRED_IN_CONTAINERS: [&str; 6] = [
    "cpu",
    "memory",
    "requests.cpu",
    "requests.memory",
    "limits.cpu",
    "limits.memory",
];
/// Core resources that have a legacy quota name in addition to `count/<resource>`.
const LEGACY_COUNTED: [&str; 4] = ["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];

/// The quota evaluator for a resource.
pub(super) enum Evaluator<'a> {
    Pods(&'a ExtendedResources),
    Claims,
    Services,
    DeviceClaims(&'a ExtendedResources),
    /// Any other resource, for which only objects are counted.
    Other {
        group: &'a str,
        plural: &'a str,
    },
}

impl<'a> Evaluator<'a> {
    pub(crate) fn of(group: &'a str, plural: &'a str, extended: &'a ExtendedResources) -> Self {
        match (group, plural) {
            ("", "pods") => Self::Pods(extended),
            ("", "persistentvolumeclaims") => Self::Claims,
            ("", "services") => Self::Services,
            ("resource.k8s.io", "resourceclaims") => Self::DeviceClaims(extended),
            _ => Self::Other { group, plural },
        }
    }

    /// Returns true if such a write can change the usage.
    pub(crate) fn counts(&self, operation: Operation, subresource: &str, new: &Value, old: Option<&Value>) -> bool {
        match (self, operation) {
            (_, Operation::Delete) => false,
            (Self::Pods(_), Operation::Create) => subresource.is_empty(),
            // Setting a deadline moves a pod into the Terminating scope.
            (Self::Pods(_), Operation::Update) if subresource.is_empty() => {
                old.is_some_and(|old| is_terminating(&old["spec"]) != is_terminating(&new["spec"]))
            }
            (Self::Pods(_), Operation::Update) => subresource == "resize",
            (Self::Claims, _) => subresource.is_empty() || (subresource == "status" && operation == Operation::Update),
            (Self::Services | Self::DeviceClaims(_), _) => subresource.is_empty(),
            (Self::Other { .. }, _) => subresource.is_empty() && operation == Operation::Create,
        }
    }

    /// Returns the quota name of the object count, such as `count/pods`.
    fn count_name(&self) -> String {
        match self {
            Self::Pods(_) => "count/pods".to_owned(),
            Self::Claims => "count/persistentvolumeclaims".to_owned(),
            Self::Services => "count/services".to_owned(),
            Self::DeviceClaims(_) => "count/resourceclaims.resource.k8s.io".to_owned(),
            Self::Other { group: "", plural } => format!("count/{plural}"),
            Self::Other { group, plural } => format!("count/{plural}.{group}"),
        }
    }

    /// Returns true if objects of this kind are charged under the quota name `resource`.
    pub(crate) fn covers(&self, resource: &str) -> bool {
        if resource == self.count_name() {
            return true;
        }
        let requested = resource.strip_prefix(REQUESTS).unwrap_or_default();
        match self {
            Self::Pods(extended) => is_of_pods(resource) || extended.is_implicit(requested),
            Self::Claims => ["persistentvolumeclaims", "requests.storage"].iter().any(|name| {
                let rest = resource.strip_suffix(name);
                rest.is_some_and(|rest| rest.is_empty() || rest.ends_with(STORAGE_CLASS))
            }),
            Self::Services => matches!(resource, "services" | "services.nodeports" | "services.loadbalancers"),
            Self::DeviceClaims(extended) => resource.ends_with(DEVICES) || extended.is_provided(requested),
            Self::Other { group, plural } => group.is_empty() && resource == *plural && LEGACY_COUNTED.contains(plural),
        }
    }

    /// Returns true if an object matches all scopes of a quota.
    pub(crate) fn is_in_scope(&self, quota: &Value, object: &Value) -> bool {
        Scope::of(quota).all(|scope| match self {
            Self::Pods(_) => scope.matches_pod(object),
            Self::Claims => scope.matches_claim(object),
            _ => false,
        })
    }

    /// Returns true if an object counts against a quota.
    pub(crate) fn is_matched_by(&self, quota: &Value, object: &Value) -> bool {
        let hard = &quota["status"]["hard"];
        let mut limited = fields(hard).map(|(name, _)| name);
        limited.any(|name| self.covers(name)) && self.is_in_scope(quota, object)
    }

    /// Returns the usage of an object.
    pub(crate) fn usage(&self, object: &Value) -> Amounts {
        let mut used = match self {
            Self::Pods(extended) => pod(object, extended),
            Self::Claims => claim(object),
            Self::Services => service(object),
            Self::DeviceClaims(extended) => extended.extend(object, devices(object)),
            Self::Other { group: "", plural } if LEGACY_COUNTED.contains(plural) => one(plural),
            Self::Other { .. } => Amounts::new(),
        };
        used.insert(self.count_name(), Quantity::whole(1));
        used
    }

    /// Returns an error message if a pod's containers omit a request or limit that a quota requires.
    pub(crate) fn missing_constraints(&self, limited: &[String], pod: &Value) -> Option<String> {
        let Self::Pods(extended) = self else { return None };
        if has_pod_level(pod) {
            return None;
        }
        let spec = &pod["spec"];
        let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
        let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for container in containers {
            let resources = &container["resources"];
            let stated = compute(&read(&resources["requests"]), &read(&resources["limits"]), extended);
            let required = limited
                .iter()
                .filter(|name| REQUIRED_IN_CONTAINERS.contains(&name.as_str()));
            for name in required.filter(|name| !stated.contains_key(*name)) {
                missing.entry(name).or_default().insert(text(&container["name"]));
            }
        }
        let each = missing.into_iter().map(|(name, containers)| {
            let containers: Vec<&str> = containers.into_iter().collect();
            format!("{name} for: {}", containers.join(","))
        });
        let each: Vec<String> = each.collect();
        (!each.is_empty()).then(|| format!("must specify {}", each.join("; ")))
    }
}

fn one(name: &str) -> Amounts {
    Amounts::from([(name.to_owned(), Quantity::whole(1))])
}

fn is_of_pods(resource: &str) -> bool {
    let compute = |name: &str| COMPUTE.contains(&name);
    resource == "pods"
        || compute(resource)
        || resource.starts_with(HUGE_PAGES)
        || resource.strip_prefix("limits.").is_some_and(compute)
        || resource
            .strip_prefix(REQUESTS)
            .is_some_and(|name| compute(name) || name.starts_with(HUGE_PAGES) || !is_native(resource))
}

/// Returns true for a resource without a domain or in the `kubernetes.io` domain.
fn is_native(resource: &str) -> bool {
    !resource.contains('/') || resource.contains("kubernetes.io/")
}

/// Converts a pod's requests and limits to usage by quota name.
fn compute(requests: &Amounts, limits: &Amounts, extended: &ExtendedResources) -> Amounts {
    let mut used = one("pods");
    for (name, amount) in requests {
        let is_compute = COMPUTE.contains(&name.as_str()) || name.starts_with(HUGE_PAGES);
        if is_compute {
            used.insert(name.clone(), *amount);
        }
        if is_compute || extended.is_implicit(name) || !(is_native(name) || name.starts_with(REQUESTS)) {
            used.insert(format!("{REQUESTS}{name}"), *amount);
        }
    }
    for (name, amount) in limits.iter().filter(|(name, _)| COMPUTE.contains(&name.as_str())) {
        used.insert(format!("limits.{name}"), *amount);
    }
    used
}

/// Returns the usage of a pod. A terminated pod uses nothing.
fn pod(pod: &Value, extended: &ExtendedResources) -> Amounts {
    match text(&pod["status"]["phase"]) {
        "Failed" | "Succeeded" => Amounts::new(),
        _ => compute(&effective(pod, List::Requests), &effective(pod, List::Limits), extended),
    }
}

fn claim(claim: &Value) -> Amounts {
    const STORAGE: &str = "storage";
    let mut used = one("persistentvolumeclaims");
    let mut size = read(&claim["spec"]["resources"]["requests"]).remove(STORAGE);
    let allocated = read(&claim["status"]["allocatedResources"]).remove(STORAGE);
    if size.is_some() {
        size = size.max(allocated);
    }
    if let Some(size) = size {
        // Storage is rounded up to whole bytes.
        let rounded = Quantity::whole(size.value());
        let whole = if rounded == size || size.value() == i64::MAX {
            size
        } else {
            rounded
        };
        used.insert("requests.storage".to_owned(), whole);
    }
    let class = class(claim);
    if !class.is_empty() {
        let of_class: Vec<_> = used
            .iter()
            .map(|(name, amount)| (format!("{class}{STORAGE_CLASS}{name}"), *amount))
            .collect();
        used.extend(of_class);
    }
    used
}

fn service(service: &Value) -> Amounts {
    let spec = &service["spec"];
    let ports = items(&spec["ports"]);
    let kind = text(&spec["type"]);
    let is_balanced = kind == "LoadBalancer";
    let node_ports = match kind {
        "NodePort" => ports.len(),
        // Without automatic allocation, only explicit node ports count.
        "LoadBalancer" if spec["allocateLoadBalancerNodePorts"] == false => {
            let is_given = |port: &&Value| port["nodePort"].as_i64().is_some_and(|number| number != 0);
            ports.iter().filter(is_given).count()
        }
        "LoadBalancer" => ports.len(),
        _ => 0,
    };
    let mut used = one("services");
    let node_ports = i64::try_from(node_ports).unwrap_or(i64::MAX);
    used.insert("services.nodeports".to_owned(), Quantity::whole(node_ports));
    used.insert(
        "services.loadbalancers".to_owned(),
        Quantity::whole(i64::from(is_balanced)),
    );
    used
}

/// Returns the maximum number of devices that a ResourceClaim can get, by class.
fn devices(claim: &Value) -> Amounts {
    let of = |request: &Value| {
        let count = match text(&request["allocationMode"]) {
            "All" => DEVICES_MAX,
            _ => request["count"].as_i64().unwrap_or(1),
        };
        let name = format!("{}{DEVICES}", text(&request["deviceClassName"]));
        Amounts::from([(name, Quantity::whole(count))])
    };
    let mut used = Amounts::new();
    for request in items(&claim["spec"]["devices"]["requests"]) {
        let alternatives = items(&request["firstAvailable"]);
        // Before `v1`, the fields of `exactly` were in the request itself.
        let exactly = match &request["exactly"] {
            Value::Null => request,
            exactly => exactly,
        };
        if !alternatives.is_empty() {
            let mut most = Amounts::new();
            for alternative in alternatives {
                largest(&mut most, &of(alternative));
            }
            add(&mut used, &most);
        } else {
            add(&mut used, &of(exactly));
        }
    }
    used
}

//! Accessors and edits for objects of any shape.

use std::ops::RangeInclusive;

pub(crate) use engenho_apimachinery::json::uid;
use engenho_apimachinery::json::{at, items, text};
use serde_json::Value;

use crate::facts::Resource;

pub(crate) const SYSTEM: &str = "kube-system";
pub(crate) const RBAC: &str = "rbac.authorization.k8s.io";
pub(crate) const NETWORKING: &str = "networking.k8s.io";
pub(crate) const GATEWAY: &str = "gateway.networking.k8s.io";
pub(crate) const STORAGE: &str = "storage.k8s.io";
pub(crate) const SNAPSHOT: &str = "snapshot.storage.k8s.io";
pub(crate) const HELM: &str = "helm.cattle.io";
pub(crate) const CRD: (&str, &str) = ("apiextensions.k8s.io", "CustomResourceDefinition");
pub(crate) const API_SERVICE: (&str, &str) = ("apiregistration.k8s.io", "APIService");
pub(crate) const RUNTIME_CLASS: (&str, &str) = ("node.k8s.io", "RuntimeClass");
pub(crate) const INGRESS_CLASS: &str = "kubernetes.io/ingress.class";
pub(crate) const OUR_CLASS: &str = "engenho";
pub(crate) const OUR_GATEWAY: &str = "engenho.io/gateway";
pub(crate) const OUR_LOCAL_PATH: &str = "engenho.io/local-path";
pub(crate) const OUR_DRIVER: &str = "volume.engenho.io";
pub(crate) const RANCHER_LOCAL_PATH: &str = "rancher.io/local-path";
/// The default range of node ports.
pub(crate) const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(crate) fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

pub(crate) fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["annotations"][key])
}

/// Returns `NAMESPACE/NAME`, or the name of a cluster-scoped object.
pub(crate) fn key(object: &Value) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

/// Returns the owner reference of the object's controller.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    let owners = items(&object["metadata"]["ownerReferences"]);
    owners.iter().find(|owner| owner["controller"] == true)
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Returns whether a Pod or Job has ended, or its result is already decided.
pub(crate) fn is_finished(object: &Value) -> bool {
    let is_final = |condition: &Value| {
        condition["status"] == "True"
            && is_in(
                "Complete Failed SuccessCriteriaMet FailureTarget",
                text(&condition["type"]),
            )
    };
    is_in("Succeeded Failed", text(&object["status"]["phase"]))
        || items(&object["status"]["conditions"]).iter().any(is_final)
}

/// Returns whether a pod's author chose its node. A scheduler's binding leaves no managed field.
pub(crate) fn is_pinned(pod: &Value) -> bool {
    let managers = items(&pod["metadata"]["managedFields"]);
    managers
        .iter()
        .any(|entry| entry["fieldsV1"]["f:spec"]["f:nodeName"].is_object())
}

/// Returns the pod spec of a workload, or null. ReplicaSets and Jobs with a controller only repeat its template.
pub(crate) fn pod_spec<'a>(resource: &Resource, object: &'a Value) -> &'a Value {
    match resource.group_kind() {
        ("", "Pod") => &object["spec"],
        ("batch", "CronJob") => at(object, "spec.jobTemplate.spec.template.spec"),
        ("apps", "ReplicaSet") | ("batch", "Job") if controller(object).is_some() => &Value::Null,
        ("apps" | "batch", _) | ("", "ReplicationController") => at(object, "spec.template.spec"),
        _ => &Value::Null,
    }
}

pub(crate) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["containers"]).iter().chain(items(&spec["initContainers"]))
}

/// Returns the ports of a LoadBalancer Service without a class, such as `80/TCP`.
pub(crate) fn balanced_ports(service: &Value) -> impl Iterator<Item = String> {
    let spec = &service["spec"];
    let is_balanced = spec["type"] == "LoadBalancer" && spec["loadBalancerClass"].is_null();
    let ports = items(&spec["ports"]).iter().filter(move |_| is_balanced);
    ports.map(|port| format!("{}/{}", port["port"], port["protocol"].as_str().unwrap_or("TCP")))
}

/// Returns whether a load balancer has given a Service an address.
pub(crate) fn has_address(service: &Value) -> bool {
    !items(at(service, "status.loadBalancer.ingress")).is_empty()
}

/// Returns the IP addresses in the status of a Service or an Ingress.
pub(crate) fn balanced_addresses(object: &Value) -> impl Iterator<Item = &str> {
    let entries = items(at(object, "status.loadBalancer.ingress")).iter();
    entries.filter_map(|entry| entry["ip"].as_str())
}

pub(crate) fn has_node_port_outside(service: &Value, range: &RangeInclusive<u16>) -> bool {
    let ports = items(&service["spec"]["ports"]).iter().map(|port| &port["nodePort"]);
    ports
        .chain([&service["spec"]["healthCheckNodePort"]])
        .filter_map(|port| u16::try_from(port.as_u64()?).ok())
        .any(|port| port != 0 && !range.contains(&port))
}

/// Returns whether a list of words has `word`. A word of the list may begin or end with the wildcard `*`.
pub(crate) fn is_in(list: &str, word: &str) -> bool {
    list.split_ascii_whitespace()
        .any(|pattern| match (pattern.strip_suffix('*'), pattern.strip_prefix('*')) {
            (Some(prefix), _) => word.starts_with(prefix),
            (_, Some(suffix)) => word.ends_with(suffix),
            _ => word == pattern,
        })
}

/// Returns whether an API group, or the prefix of a key, is one of engenho's.
pub(crate) fn is_ours(key: &str) -> bool {
    is_in("engenho.io *.engenho.io", key.split('/').next().unwrap_or_default())
}

fn at_mut<'a>(object: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    path.split_terminator('.')
        .try_fold(object, |value, field| value.get_mut(field))
}

/// Removes the fields that match a [list](is_in) from the map at a dotted path. Returns whether there were any.
pub(crate) fn remove(object: &mut Value, path: &str, fields: &str) -> bool {
    let Some(Value::Object(map)) = at_mut(object, path) else {
        return false;
    };
    let before = map.len();
    map.retain(|field, _| !is_in(fields, field));
    map.len() < before
}

/// Removes the matching items of a list, and the list with its last item. Returns whether there were any.
pub(crate) fn remove_items(object: &mut Value, path: &str, field: &str, matches: &dyn Fn(&Value) -> bool) -> bool {
    let Some(Value::Array(list)) = at_mut(object, path).and_then(|parent| parent.get_mut(field)) else {
        return false;
    };
    let before = list.len();
    list.retain(|item| !matches(item));
    let is_changed = list.len() < before;
    if is_changed && list.is_empty() {
        remove(object, path, field);
    }
    is_changed
}

/// Sets a field of the map at a dotted path, and creates missing maps. Returns whether the value differed.
pub(crate) fn put(object: &mut Value, path: &str, field: &str, value: Value) -> bool {
    let parent = path
        .split_terminator('.')
        .try_fold(object, engenho_apimachinery::json::ensure_object);
    let Some(Value::Object(map)) = parent else { return false };
    let is_changed = map.get(field) != Some(&value);
    map.insert(field.to_owned(), value);
    is_changed
}

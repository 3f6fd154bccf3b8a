//! Grants for what kubelets refuse: devices without an allocation, and SELinux labels that a node cannot apply.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::pod_grants::{
    CDI_ANNOTATIONS, GPU_SHARING, NO_SELINUX_LABELS, VISIBLE_DEVICES, is_cdi_annotation, manages_devices, names_gpus,
    needs_selinux_label,
};
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::tenants::{has_ended, runnable_kinds};
use serde_json::Value;

/// Returns the grants that workloads need and their namespaces lack.
pub(super) fn missing(server: &Loopback) -> Result<Vec<Grant>, Status> {
    // After an import, this class may not exist yet.
    let mut gpu_classes = BTreeSet::from(["nvidia".to_owned()]);
    for class in grants::objects(server, "node.k8s.io", "runtimeclasses")? {
        if text(&class["handler"]).contains("nvidia") {
            gpu_classes.insert(text(&class["metadata"]["name"]).to_owned());
        }
    }
    let mut users: BTreeMap<_, (bool, String)> = BTreeMap::new();
    for (group, plural, pointer) in runnable_kinds() {
        for object in grants::objects(server, group, plural)?.filter(|object| !has_ended(object)) {
            let metadata = &object["metadata"];
            let pod = object.pointer(pointer).unwrap_or(&Value::Null);
            // The list names a workload rather than its pod.
            let is_owned = metadata["ownerReferences"].is_array();
            for grant in needed(pod, &gpu_classes) {
                let user = (
                    is_owned,
                    format!("the {} {}", text(&object["kind"]), text(&metadata["name"])),
                );
                let first = users.entry((text(&metadata["namespace"]).to_owned(), grant));
                let first = first.or_insert_with(|| user.clone());
                if user < *first {
                    *first = user;
                }
            }
        }
    }
    let mut missing = Vec::new();
    for ((namespace, grant), (_, user)) in users {
        let stored = server.get(&storage_key::cluster_scoped(storage_key::NAMESPACES, &namespace))?;
        // Any value is the administrator's decision.
        if stored.is_some_and(|stored| stored["metadata"]["annotations"][grant].is_null()) {
            missing.push(Grant::on_namespace(&namespace, "annotations", grant, "true", &user));
        }
    }
    Ok(missing)
}

/// Returns the grants that a pod or pod template needs.
fn needed(pod: &Value, gpu_classes: &BTreeSet<String>) -> Vec<&'static str> {
    let spec = &pod["spec"];
    let containers = Vec::from_iter(items(&spec["initContainers"]).iter().chain(items(&spec["containers"])));
    let has_gpus = |container: &Value| requests_gpus(container) || manages_devices(spec, container);
    // The images' variables are unknown. In a pod that gets GPUs in another way, the other containers are helpers.
    // A privileged container is no sign of that, because it may only set a sysctl or run a VPN.
    let is_gpu_user = |container: &Value| {
        requests_gpus(container) || (has_gpus(container) && container["securityContext"]["privileged"] != true)
    };
    let relies_on_images =
        gpu_classes.contains(text(&spec["runtimeClassName"])) && !containers.iter().any(|one| is_gpu_user(one));
    let shares = |container: &Value| {
        let own = items(&container["env"])
            .iter()
            .rfind(|one| one["name"] == VISIBLE_DEVICES);
        let names_any = own.map(|own| own["valueFrom"].is_object() || names_gpus(text(&own["value"])));
        !has_gpus(container) && names_any.unwrap_or(relies_on_images)
    };
    let mut needed = Vec::new();
    if containers.iter().any(|one| shares(one)) {
        needed.push(GPU_SHARING);
    }
    if containers.iter().any(|one| needs_selinux_label(spec, one)) {
        needed.push(NO_SELINUX_LABELS);
    }
    if fields(&pod["metadata"]["annotations"]).any(|(key, _)| is_cdi_annotation(key)) {
        needed.push(CDI_ANNOTATIONS);
    }
    needed
}

fn requests_gpus(container: &Value) -> bool {
    let resources = &container["resources"];
    let mut limits = fields(&resources["limits"]);
    limits.any(|(name, amount)| name.starts_with("nvidia.com/") && amount != "0")
        || !items(&resources["claims"]).is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cdi_annotation_needs_a_grant() {
        for (key, expected) in [("cdi.k8s.io/gpu", Some(CDI_ANNOTATIONS)), ("example.org/gpu", None)] {
            let pod = json!({"metadata": {"annotations": {key: "nvidia.com/gpu=all"}}, "spec": {"containers": [{}]}});
            assert_eq!(needed(&pod, &BTreeSet::new()), Vec::from_iter(expected));
        }
    }

    #[test]
    fn only_pods_that_a_kubelet_would_limit_need_a_grant() {
        let env = |value: &str| json!([{"name": VISIBLE_DEVICES, "value": value}]);
        let limit = |count: &str| json!({"limits": {"nvidia.com/gpu": count}});
        let label = |options: Value| json!([{"securityContext": {"seLinuxOptions": options}}]);
        let mount = |name: &str| json!([{"volumeMounts": [{"name": name}]}]);
        for (class, containers, expected) in [
            ("nvidia", json!([{}]), Some(GPU_SHARING)),
            ("nvidia", json!([{"resources": limit("0")}]), Some(GPU_SHARING)),
            ("nvidia", mount("media"), Some(GPU_SHARING)),
            ("", json!([{"env": env("all")}]), Some(GPU_SHARING)),
            ("", json!([{}]), None),
            ("nvidia", json!([{"env": env("void")}]), None),
            (
                "nvidia",
                json!([{"env": env("all"), "resources": limit("1")}, {}]),
                None,
            ),
            ("nvidia", json!([{"resources": {"claims": [{"name": "gpu"}]}}]), None),
            ("nvidia", json!([{"securityContext": {"privileged": true}}]), None),
            (
                "nvidia",
                json!([{"securityContext": {"privileged": true}}, {}]),
                Some(GPU_SHARING),
            ),
            ("nvidia", mount("plugins"), None),
            ("", label(json!({"level": "s0:c1"})), Some(NO_SELINUX_LABELS)),
            ("", label(json!({"level": "s0", "type": "spc_t"})), None),
            ("", label(json!({})), None),
        ] {
            let volumes = json!([
                {"name": "media", "hostPath": {"path": "/media"}},
                {"name": "plugins", "hostPath": {"path": "/var/lib/kubelet/device-plugins"}},
            ]);
            let spec = json!({"runtimeClassName": class, "containers": containers, "volumes": volumes});
            let classes = BTreeSet::from(["nvidia".to_owned()]);
            assert_eq!(
                needed(&json!({"spec": spec}), &classes),
                Vec::from_iter(expected),
                "{spec}"
            );
        }
    }
}

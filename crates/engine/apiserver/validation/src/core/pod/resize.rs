//! Validation of in-place pod resize. Only the CPU and memory of the pod and its containers may change.

use engenho_apimachinery::json::{count, entries, given, items, put, text};
use engenho_features::{Feature, Features};
use serde_json::Value;

use super::annotations::MIRROR;
use super::containers::is_sidecar;
use super::update::common;
use crate::errors::Errors;
use crate::versions::{since_1_36, since_1_37};
use crate::{FieldError, Path, shapes};
use engenho_apimachinery::quantity::Quantity;

const POD_LEVEL_DISABLED: &str = "resize of pods with pod-level resources is forbidden when InPlacePodLevelResourcesVerticalScalingEnabled feature gate is disabled";

/// Validates an update through the `resize` subresource.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    let refused = if !since_1_36(features) && has_pod_level(&new["spec"], &old["spec"]) {
        Some("pods with pod-level resources cannot be resized")
    } else if !old["metadata"]["annotations"][MIRROR].is_null() {
        Some("static pods cannot be resized")
    } else if text(&old["spec"]["os"]["name"]) == "windows" {
        Some("windows pods cannot be resized")
    } else {
        None
    };
    if let Some(detail) = refused {
        return vec![FieldError::forbidden("[]", detail)];
    }
    Errors::with(features, |errors| {
        common(new, old, errors);
        changes(new, old, errors);
    })
}

fn changes(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::Root.child("spec");
    let before = match text(&old["status"]["qosClass"]) {
        "" => quality_of_service(&old["spec"], errors.features()),
        class => class,
    };
    if before != quality_of_service(&new["spec"], errors.features()) {
        let class = text(&new["status"]["qosClass"]);
        errors.invalid(path, class, "Pod QOS Class may not change as a result of resizing");
    }
    let running = |s: &&Value| given(&s["state"]["running"]);
    if let Some(status) = items(&old["status"]["containerStatuses"]).iter().find(running)
        && !given(&status["resources"])
    {
        errors.forbidden(path, "Pod running on node without support for resize");
    }
    if has_pod_level(&new["spec"], &old["spec"]) {
        if !errors
            .features()
            .enabled(Feature::InPlacePodLevelResourcesVerticalScaling)
        {
            errors.forbidden("[]", POD_LEVEL_DISABLED);
            return;
        }
        pod_level(&new["spec"], &old["spec"], &path, errors);
    }
    if !same_containers(&new["spec"], &old["spec"], &path, errors) {
        return;
    }
    let all_init = errors
        .features()
        .enabled(Feature::InPlacePodVerticalScalingInitContainers);
    for (list, all) in [("initContainers", all_init), ("containers", true)] {
        let path = path.child(list);
        let pairs = items(&new["spec"][list]).iter().zip(items(&old["spec"][list]));
        for (i, (new, old)) in pairs.enumerate().filter(|(_, (_, old))| all || is_sidecar(old)) {
            let item = path.index(i);
            removed(
                &new["resources"],
                &old["resources"],
                "resource",
                &item.child("resources"),
                errors,
            );
        }
    }
    only_resources(&new["spec"], &old["spec"], &path, errors);
}

/// Returns true if either pod spec has pod-level requests or limits.
fn has_pod_level(new: &Value, old: &Value) -> bool {
    [&new["resources"], &old["resources"]]
        .iter()
        .any(|resources| count(&resources["requests"]) + count(&resources["limits"]) > 0)
}

/// Validates the changes to the pod-level resources of a spec.
fn pod_level(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let (sent, stored, field) = (&new["resources"], &old["resources"], path.child("resources"));
    if !given(sent) {
        errors.forbidden(field, "pod-level resources cannot be removed");
        return;
    }
    removed(sent, stored, "pod-level resource", &field, errors);
    let [kept, had] = [new, old].map(|spec| with_old_resources(spec, old, errors.features()));
    if !items(&sent["claims"]).is_empty()
        || !shapes::same("ResourceRequirements", &kept["resources"], &had["resources"])
    {
        errors.forbidden(path, "only cpu and memory resources are mutable at pod-level");
    }
}

fn removed(new: &Value, old: &Value, noun: &str, path: &Path, errors: &mut Errors) {
    for list in ["requests", "limits"] {
        if entries(&old[list])
            .iter()
            .any(|(name, _)| new[list].get(name).is_none())
        {
            errors.forbidden(path.child(list), &format!("{noun} {list} cannot be removed"));
        }
    }
}

/// Returns the new container or pod spec with its old CPU and memory.
fn with_old_resources(new: &Value, old: &Value, features: Features) -> Value {
    let mut resources = serde_json::Map::new();
    for list in ["limits", "requests"] {
        let had = &old["resources"][list];
        if !had.is_object() && !since_1_36(features) {
            continue;
        }
        let mut kept = new["resources"][list].as_object().cloned().unwrap_or_default();
        for name in ["cpu", "memory"] {
            kept.remove(name);
            if let Some(amount) = had.get(name) {
                kept.insert(name.to_owned(), amount.clone());
            }
        }
        if had.is_object() || !kept.is_empty() {
            resources.insert(list.to_owned(), Value::Object(kept));
        }
    }
    // Before 1.37 the claims count as changed, so a container that has any cannot be resized.
    if let Some(claims) = new["resources"].get("claims").filter(|_| since_1_37(features)) {
        resources.insert("claims".to_owned(), claims.clone());
    }
    let mut container = new.clone();
    if let Some(fields) = container.as_object_mut() {
        fields.insert("resources".to_owned(), Value::Object(resources));
    }
    container
}

fn only_resources(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let mut kept = new.clone();
    if has_pod_level(new, old) {
        put(&mut kept, "resources", &old["resources"]);
    }
    let all_init = errors
        .features()
        .enabled(Feature::InPlacePodVerticalScalingInitContainers);
    for list in ["containers", "initContainers"] {
        let (added, had) = (items(&new[list]), items(&old[list]));
        let mut containers = Vec::new();
        let list_path = path.child(list);
        for (i, (new, old)) in added.iter().zip(had).enumerate() {
            let item = list_path.index(i);
            let regular = list == "containers";
            let mutable = regular || all_init || is_sidecar(new);
            let container = if mutable {
                with_old_resources(new, old, errors.features())
            } else {
                new.clone()
            };
            if !shapes::same("Container", &container, old) {
                let (field, detail) = match (regular, mutable) {
                    (true, _) => (path, "only cpu and memory resources are mutable"),
                    (false, true) if since_1_36(errors.features()) => (
                        &item,
                        "only cpu and memory resources for init or sidecar containers are mutable",
                    ),
                    (false, true) => (path, "only cpu and memory resources for sidecar containers are mutable"),
                    (false, false) => (path, "resources for non-sidecar init containers are immutable"),
                };
                errors.forbidden(field, detail);
            }
            if all_init && !regular && !is_sidecar(new) && !shapes::same("Container", new, old) {
                resized_without_restart(new, &item, errors);
            }
            containers.push(container);
        }
        if let Some(spec) = kept
            .as_object_mut()
            .filter(|_| added.len() == had.len() && !added.is_empty())
        {
            spec.insert(list.to_owned(), Value::Array(containers));
        }
    }
    let volumes = |spec: &Value| serde_json::json!({"volumes": spec["volumes"]});
    if since_1_37(errors.features()) && !shapes::same("PodSpec", &volumes(new), &volumes(old)) {
        let detail = "volumes are immutable on resize when InPlacePodVerticalScalingMemoryBackedVolumes feature gate is disabled";
        errors.forbidden(path.child("volumes"), detail);
    }
    if errors.is_empty() && !shapes::same("PodSpec", &shapes::pod_spec(&kept), &shapes::pod_spec(old)) {
        errors.forbidden(path, "only cpu and memory resources are mutable");
    }
}

/// Checks that the resize of an init container needs no restart.
fn resized_without_restart(container: &Value, path: &Path, errors: &mut Errors) {
    for policy in items(&container["resizePolicy"]) {
        if policy["restartPolicy"] == "RestartContainer" {
            let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            errors.forbidden(path, detail);
        }
    }
}

/// Returns whether the pod-level resources decide a pod's QoS class. Before the fix, empty ones did too.
pub fn has_pod_level_qos(spec: &Value, features: Features) -> bool {
    let resources = &spec["resources"];
    let is_set = |list: &&str| !entries(&resources[*list]).is_empty();
    match features.enabled(Feature::PodLevelResourcesFixKubeletQOSClass) {
        true => ["requests", "limits"].iter().any(is_set),
        false => given(resources),
    }
}

/// Returns the QoS class of a pod: Guaranteed if every container's requests equal its limits, BestEffort if there are
/// none, otherwise Burstable. Pod-level resources replace those of the containers.
fn quality_of_service(spec: &Value, features: Features) -> &'static str {
    let containers: Vec<&Value> = if since_1_36(features) && has_pod_level_qos(spec, features) {
        vec![spec]
    } else {
        items(&spec["containers"])
            .iter()
            .chain(items(&spec["initContainers"]))
            .collect()
    };
    let (mut guaranteed, mut any) = (true, false);
    let amount = |container: &Value, list: &str, name: &str| Quantity::of(&container["resources"][list][name]);
    for container in containers {
        for name in ["cpu", "memory"] {
            let (request, limit) = (amount(container, "requests", name), amount(container, "limits", name));
            any |= request > Quantity::ZERO || limit > Quantity::ZERO;
            guaranteed &= limit > Quantity::ZERO && request == limit;
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// Checks that no container was added, removed, renamed or reordered. Returns true if so.
fn same_containers(new: &Value, old: &Value, path: &Path, errors: &mut Errors) -> bool {
    let before = errors.count();
    for list in ["containers", "initContainers"] {
        let (sent, stored, path) = (items(&new[list]), items(&old[list]), path.child(list));
        if sent.len() != stored.len() {
            errors.forbidden(path, &format!("{list} may not be added or removed on resize"));
            continue;
        }
        for (i, _) in sent
            .iter()
            .zip(stored)
            .enumerate()
            .filter(|(_, (a, b))| a["name"] != b["name"])
        {
            let detail = format!("{list} may not be renamed or reordered on resize");
            errors.forbidden(path.index(i).child("name"), &detail);
        }
    }
    errors.count() == before
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let of =
            |resources: Value| quality_of_service(&json!({"containers": [{"resources": resources}]}), Features::V1_34);
        assert_eq!(of(json!({})), "BestEffort");
        assert_eq!(of(json!({"requests": {"cpu": "1"}})), "Burstable");
        let both = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(of(json!({"requests": both, "limits": both})), "Guaranteed");
    }
}

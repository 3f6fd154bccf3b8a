//! Validation of pod status updates.

use std::collections::{HashMap, HashSet};

use engenho_apimachinery::json::{entries, given, int, items, optional_text, text};
use engenho_features::{Feature, Features};
use serde_json::Value;

use super::annotation_options;
use super::restart::{Restarts, can_restart_all, should_restart};
use super::update::annotation_changes;
use crate::core::dual_stack;
use crate::errors::Errors;
use crate::names::{dns_label, dns_subdomain, qualified};
use crate::scalars::addresses::ip_check;
use crate::scalars::formats::user_or_group;
use crate::versions::{since_1_36, since_1_37};
use crate::{FieldError, Path, shapes};

const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

/// Validates a status update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        annotation_changes(new, old, annotation_options(old), errors);
        let path = Path::Root.child("status");
        conditions(&new["status"]["conditions"], &path.child("conditions"), errors);
        if text(&new["spec"]["nodeName"]) != text(&old["spec"]["nodeName"]) {
            errors.forbidden(path.child("nodeName"), "may not be changed directly");
        }
        let nominated = text(&new["status"]["nominatedNodeName"]);
        if nominated != text(&old["status"]["nominatedNodeName"]) && !nominated.is_empty() {
            errors.check(dns_subdomain, nominated, &path.child("nominatedNodeName"));
            let is_bound = !text(&old["spec"]["nodeName"]).is_empty();
            if is_bound && features.enabled(Feature::ClearingNominatedNodeNameAfterBinding) {
                let detail = "may not be set on pods that are already bound to a node";
                errors.forbidden(path.child("nominatedNodeName"), detail);
            }
        }
        observed_generation(&new["status"], &path, errors);
        errors.immutable(
            &new["status"]["qosClass"],
            &old["status"]["qosClass"],
            &path.child("qosClass"),
        );
        transitions(new, old, &path, errors);
        claims(new, &path.child("resourceClaimStatuses"), errors);
        extended_claim(new, &path.child("extendedResourceClaimStatus"), errors);
        pod_ips(&new["status"], &old["status"], &path.child("podIPs"), errors);
        host_ips(&new["status"], &old["status"], &path.child("hostIPs"), errors);
        for list in [
            "containerStatuses",
            "initContainerStatuses",
            "ephemeralContainerStatuses",
        ] {
            users(new, list, &path.child(list), errors);
        }
        for (list, containers) in [
            ("containerStatuses", "containers"),
            ("initContainerStatuses", "initContainers"),
        ] {
            allocated(
                &new["status"][list],
                &new["spec"][containers],
                &path.child(list),
                errors,
            );
        }
        let ephemeral = path.child("ephemeralContainerStatuses");
        for (i, status) in items(&new["status"]["ephemeralContainerStatuses"]).iter().enumerate() {
            if !items(&status["allocatedResourcesStatus"]).is_empty() {
                let field = ephemeral.index(i);
                errors.forbidden(
                    field.child("allocatedResourcesStatus"),
                    "must not be specified in container status",
                );
            }
        }
    })
}

fn conditions(conditions: &Value, path: &Path, errors: &mut Errors) {
    for (i, condition) in items(conditions).iter().enumerate() {
        observed_generation(condition, &path.index(i), errors);
        let kind = text(&condition["type"]);
        if !["PodScheduled", "Ready", "Initialized"].contains(&kind) {
            errors.check(qualified, kind, &path.index(i).child("Type"));
        }
    }
}

/// Checks that terminated containers stay terminated, unless the restart policy allows a restart.
fn transitions(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let policy = text(&old["spec"]["restartPolicy"]);
    let has_rules = Restarts::used_by(&old["spec"]).allows_rules(errors.features());
    let restarts_all = can_restart_all(&old["spec"]);
    let lists = [
        ("containerStatuses", "containers", policy, restarts_all),
        ("initContainerStatuses", "initContainers", policy, restarts_all),
        ("ephemeralContainerStatuses", "ephemeralContainers", "Never", false),
    ];
    for (list, containers, policy, is_exempt) in lists {
        if is_exempt {
            continue;
        }
        let containers = by_name(&old["spec"][containers]);
        let path = path.child(list);
        for (i, old) in items(&old["status"][list]).iter().enumerate() {
            let (ended, name) = (&old["state"]["terminated"], text(&old["name"]));
            let code = int(&ended["exitCode"]);
            let may_restart = match containers.get(name) {
                Some(container) => should_restart(container, policy, code),
                None => !has_rules && should_restart(&Value::Null, policy, code),
            };
            if !given(ended) || may_restart {
                continue;
            }
            let running = |new: &&Value| text(&new["name"]) == name && !given(&new["state"]["terminated"]);
            for _ in items(&new["status"][list]).iter().filter(running) {
                let detail = "may not be transitioned to non-terminated state";
                errors.forbidden(path.index(i).child("state"), detail);
            }
        }
    }
}

fn claims(pod: &Value, path: &Path, errors: &mut Errors) {
    let known: HashSet<&str> = items(&pod["spec"]["resourceClaims"])
        .iter()
        .map(|c| text(&c["name"]))
        .collect();
    let mut seen = HashSet::new();
    for (i, status) in items(&pod["status"]["resourceClaimStatuses"]).iter().enumerate() {
        let (item, name) = (path.index(i), text(&status["name"]));
        let field = item.child("name");
        if !known.contains(name) {
            errors.invalid(field, name, "must match the name of an entry in `spec.resourceClaims`");
        }
        if !seen.insert(name) {
            errors.duplicate(field, name);
        }
        if let Some(claim) = optional_text(&status["resourceClaimName"]) {
            let field = match since_1_36(errors.features()) {
                true => item.child("resourceClaimName"),
                false => field,
            };
            errors.check(dns_subdomain, claim, &field);
        }
    }
}

fn by_name(containers: &Value) -> HashMap<&str, &Value> {
    items(containers).iter().map(|c| (text(&c["name"]), c)).collect()
}

/// Validates the status of the claim that backs a pod's extended resources.
fn extended_claim(pod: &Value, path: &Path, errors: &mut Errors) {
    const UNKNOWN_CONTAINER: &str =
        "must match the name of an entry in spec.initContainers.name or spec.containers.name";
    const UNKNOWN_RESOURCE: &str = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
    const KEYS: [&str; 3] = ["containerName", "resourceName", "requestName"];
    let status = &pod["status"]["extendedResourceClaimStatus"];
    if !given(status) {
        return;
    }
    let mut containers = by_name(&pod["spec"]["initContainers"]);
    containers.extend(by_name(&pod["spec"]["containers"]));
    let (mappings, list) = (items(&status["requestMappings"]), path.child("requestMappings"));
    if mappings.is_empty() {
        errors.required(list, "at least one request mapping is required");
    }
    let mut seen = HashSet::new();
    for (i, mapping) in mappings.iter().enumerate() {
        let item = list.index(i);
        let [name, resource, request] = KEYS.map(|key| text(&mapping[key]));
        match containers.get(name) {
            None => errors.invalid(item.child("containerName"), name, UNKNOWN_CONTAINER),
            Some(container) if given(&container["resources"]["requests"][resource]) => {}
            Some(_) => errors.invalid(item.child("resourceName"), resource, UNKNOWN_RESOURCE),
        }
        // As upstream, this path has no index.
        errors.check(dns_label, request, &path.child("requestName"));
        if !seen.insert((name, resource, request)) {
            for key in KEYS {
                errors.duplicate(item.child(key), text(&mapping[key]));
            }
        }
    }
    match text(&status["resourceClaimName"]) {
        "" => errors.required(path.child("resourceClaimName"), ""),
        name => errors.check(dns_subdomain, name, &path.child("resourceClaimName")),
    }
}

fn one_of_each_family(list: &Value, path: &Path, errors: &mut Errors) {
    let texts: Vec<&str> = items(list).iter().map(|ip| text(&ip["ip"])).collect();
    match dual_stack::of_addresses(&texts) {
        Ok(dual) if dual && texts.len() <= 2 => return,
        Ok(_) => {}
        Err(detail) => {
            let detail = format!("failed to check for dual stack with error:{detail}");
            errors.push(FieldError::internal(path, &detail));
        }
    }
    let printed = shapes::compact("[]IP", list);
    let detail = "may specify no more than one IP for each IP family";
    errors.push(FieldError::invalid_printed(path, &printed, detail));
}

fn addresses(list: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    for (i, ip) in items(list).iter().enumerate() {
        let check = ip_check(items(old).contains(ip), errors.features());
        errors.check(check, text(&ip["ip"]), &path.index(i));
    }
}

fn pod_ips(status: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let list = &status["podIPs"];
    addresses(list, &old["podIPs"], path, errors);
    if items(list).len() > 1 {
        one_of_each_family(list, path, errors);
    }
}

fn host_ips(status: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let list = &status["hostIPs"];
    let Some(first) = items(list).first().map(|ip| text(&ip["ip"])) else {
        return;
    };
    if text(&status["hostIP"]) != first {
        errors.invalid(path.index(0).child("ip"), first, "must be equal to `hostIP`");
    }
    addresses(list, &old["hostIPs"], path, errors);
    if items(list).len() > 1 {
        one_of_each_family(list, path, errors);
    }
}

fn users(pod: &Value, list: &str, path: &Path, errors: &mut Errors) {
    let windows = text(&pod["spec"]["os"]["name"]) == "windows";
    for (i, status) in items(&pod["status"][list]).iter().enumerate() {
        let user = &status["user"]["linux"];
        if !given(user) {
            continue;
        }
        let item = path.index(i);
        let owner = item.child("user");
        let path = owner.child("linux");
        if windows {
            errors.forbidden(path, "cannot be set for a windows pod");
            continue;
        }
        let uid = int(&user["uid"]);
        if !since_1_37(errors.features()) {
            errors.all(user_or_group(uid), uid, &path.child("uid"));
        } else if u32::try_from(uid).is_err() {
            errors.invalid(path.child("uid"), uid, "must be between 0 and 4294967295, inclusive");
        }
        errors.all(user_or_group(int(&user["gid"])), int(&user["gid"]), &path.child("gid"));
        let groups = path.child("supplementalGroups");
        for (j, group) in items(&user["supplementalGroups"]).iter().enumerate() {
            errors.all(user_or_group(int(group)), int(group), &groups.index(j));
        }
    }
}

fn allocated(statuses: &Value, containers: &Value, path: &Path, errors: &mut Errors) {
    for (i, status) in items(statuses).iter().enumerate() {
        let item = path.index(i);
        let list = item.child("allocatedResourcesStatus");
        let container = items(containers).iter().find(|c| c["name"] == status["name"]);
        for (j, resource) in items(&status["allocatedResourcesStatus"]).iter().enumerate() {
            let path = list.index(j);
            let name = text(&resource["name"]);
            if let Some(detail) = container.and_then(|c| not_allocated(c, name)) {
                errors.invalid(path.child("name"), name, detail);
            }
            let mut ids = HashSet::new();
            let devices = path.child("resources");
            for (k, device) in items(&resource["resources"]).iter().enumerate() {
                let path = devices.index(k);
                let health = ["Healthy", "Unhealthy", "Unknown"];
                errors.one_of(text(&device["health"]), &health, &path.child("health"));
                match optional_text(&device["message"]) {
                    Some("") => errors.required(path.child("message"), "must be non-empty if specified"),
                    Some(message) if message.len() > HEALTH_MESSAGE_BYTES_MAX => {
                        errors.push(FieldError::too_long(path.child("message"), HEALTH_MESSAGE_BYTES_MAX));
                    }
                    _ => {}
                }
                let id = text(&device["resourceID"]);
                if !ids.insert(id) {
                    errors.duplicate(path.child("resourceID"), id);
                }
            }
        }
    }
}

fn not_allocated(container: &Value, name: &str) -> Option<&'static str> {
    let resources = &container["resources"];
    if let Some(wanted) = name.strip_prefix("claim:") {
        let found = items(&resources["claims"]).iter().any(|claim| {
            let (claim, request) = (text(&claim["name"]), text(&claim["request"]));
            match request {
                "" => wanted == claim,
                _ => wanted == format!("{claim}/{request}"),
            }
        });
        return (!found).then_some(
            "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty",
        );
    }
    let found = entries(&resources["requests"]).iter().any(|(n, _)| *n == name);
    (!found).then_some("must match one of the container's resource requests")
}

fn observed_generation(owner: &Value, path: &Path, errors: &mut Errors) {
    let generation = int(&owner["observedGeneration"]);
    if generation < 0 {
        errors.invalid(
            path.child("observedGeneration"),
            generation,
            "must be a non-negative integer",
        );
    }
}

//! Desired APIServices for CRDs, and the `Available` condition of an APIService.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{items, set_condition, text};
use engenho_catalog::Catalog;
use serde_json::{Value, json};

/// Label of auto-registered APIServices: `true` for CRDs, `onstart` for built-in groups.
const LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// Priorities of groups and versions of custom resources.
const GROUP_PRIORITY: u64 = 1_000;
const VERSION_PRIORITY: u64 = 100;

/// A write to one APIService.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Write {
    Create(Value),
    Replace(Value),
    Delete { name: String, uid: String },
}

/// Returns the fields of a CRD that [`registrations`] reads.
pub(super) fn outline(definition: &Value) -> Value {
    let version = |version: &Value| json!({"name": version["name"], "served": version["served"]});
    let versions: Vec<Value> = items(&definition["spec"]["versions"]).iter().map(version).collect();
    json!({"spec": {"group": definition["spec"]["group"], "versions": versions}})
}

/// Returns the writes that make the auto-registered APIServices match the CRDs, except in `builtin`'s groups.
pub(super) fn registrations(builtin: &Catalog, definitions: &[Value], services: &[Value]) -> Vec<Write> {
    let mut wanted = BTreeMap::new();
    for definition in definitions {
        let spec = &definition["spec"];
        let group = text(&spec["group"]);
        if group.is_empty() || builtin.group(group).is_some() {
            continue;
        }
        for version in items(&spec["versions"])
            .iter()
            .filter(|version| version["served"] == true)
        {
            let version = text(&version["name"]);
            let spec = json!({"group": group, "version": version, "groupPriorityMinimum": GROUP_PRIORITY,
                "versionPriority": VERSION_PRIORITY});
            wanted.insert(format!("{version}.{group}"), spec);
        }
    }
    let mut writes = Vec::new();
    for service in services {
        let name = text(&service["metadata"]["name"]);
        let spec = wanted.remove(name);
        if service["metadata"]["labels"][LABEL] != "true" {
            continue;
        }
        match spec {
            None => writes.push(Write::Delete {
                name: name.to_owned(),
                uid: text(&service["metadata"]["uid"]).to_owned(),
            }),
            Some(spec) if spec != service["spec"] => {
                let mut service = service.clone();
                service["spec"] = spec;
                writes.push(Write::Replace(service));
            }
            Some(_) => {}
        }
    }
    let create = |(name, spec): (String, Value)| {
        Write::Create(json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": name, "labels": {LABEL: "true"}}, "spec": spec}))
    };
    writes.extend(wanted.into_iter().map(create));
    writes
}

/// Status, reason and message of an APIService's `Available` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Availability {
    pub status: &'static str,
    pub reason: &'static str,
    pub message: String,
}

impl Availability {
    fn unavailable(reason: &'static str, message: String) -> Self {
        Self {
            status: "False",
            reason,
            message,
        }
    }

    /// Returns the condition of an API that this server serves itself.
    pub(crate) fn local() -> Self {
        Self {
            status: "True",
            reason: "Local",
            message: "Local APIServices are always available".to_owned(),
        }
    }

    /// Converts the result of a discovery check.
    pub(crate) fn probed(answer: Result<(), String>) -> Self {
        match answer {
            Ok(()) => Self {
                status: "True",
                reason: "Passed",
                message: "all checks passed".to_owned(),
            },
            Err(why) => Self::unavailable("FailedDiscoveryCheck", why),
        }
    }
}

/// Checks an APIService's Service and EndpointSlices. Returns `None` if a discovery check can be attempted.
pub(super) fn unreachable(api_service: &Value, service: Option<&Value>, slices: &[&Value]) -> Option<Availability> {
    let reference = &api_service["spec"]["service"];
    let (namespace, name) = (text(&reference["namespace"]), text(&reference["name"]));
    let about = format!("service/{name} in {namespace:?}");
    let Some(service) = service else {
        return Some(Availability::unavailable(
            "ServiceNotFound",
            format!("{about} is not present"),
        ));
    };
    if service["spec"]["type"] != "ClusterIP" {
        return None;
    }
    let port = reference["port"].as_u64().unwrap_or(443);
    let Some(found) = items(&service["spec"]["ports"]).iter().find(|one| one["port"] == port) else {
        let message = format!("{about} is not listening on port {port}");
        return Some(Availability::unavailable("ServicePortError", message));
    };
    if slices.is_empty() {
        let message = format!("cannot find endpointslices for {about}");
        return Some(Availability::unavailable("EndpointsNotFound", message));
    }
    let port_name = text(&found["name"]);
    let active = slices.iter().any(|slice| {
        let mut endpoints = items(&slice["endpoints"]).iter();
        let mut ports = items(&slice["ports"]).iter();
        endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false)
            && ports.any(|port| text(&port["name"]) == port_name && port["port"].is_u64())
    });
    if active {
        return None;
    }
    let message = format!("endpointslices for {about} have no addresses with port name {port_name:?}");
    Some(Availability::unavailable("MissingEndpoints", message))
}

/// Returns the APIService with its `Available` condition updated, or `None` if it is unchanged.
pub(super) fn with_condition(api_service: &Value, availability: &Availability, now: &str) -> Option<Value> {
    let mut updated = api_service.clone();
    let mut condition = json!({"type": "Available", "status": availability.status,
        "reason": availability.reason, "message": availability.message});
    let is_same = |before: &&Value| {
        ["type", "status", "reason"]
            .iter()
            .all(|field| before[field] == condition[field])
    };
    let before = items(&api_service["status"]["conditions"]).iter().find(is_same);
    if let Some(message) = before.and_then(|before| before["message"].as_str()) {
        // The message names the endpoint that failed, which varies between checks.
        condition["message"] = message.into();
    }
    set_condition(&mut updated, condition, now);
    (updated != *api_service).then_some(updated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    fn definition(group: &str, versions: &[(&str, bool)]) -> Value {
        let versions = versions
            .iter()
            .map(|(name, served)| json!({"name": name, "served": served}));
        json!({"spec": {"group": group, "versions": versions.collect::<Vec<_>>()}})
    }

    #[test]
    fn custom_groups_are_registered() {
        let builtin = Catalog::for_version(KubernetesVersion::V1_34);
        let definitions = [
            definition("e.org", &[("v1", true), ("v0", false)]),
            definition("apps", &[("v1", true)]),
        ];
        let made = registrations(builtin, &definitions, &[]);
        let [Write::Create(made)] = made.as_slice() else {
            panic!("{made:?}")
        };
        assert_eq!(made["metadata"], json!({"name": "v1.e.org", "labels": {LABEL: "true"}}));
        assert_eq!(made["spec"]["groupPriorityMinimum"], 1000);
        assert_eq!(registrations(builtin, &definitions, std::slice::from_ref(made)), []);
        let mut changed = made.clone();
        changed["spec"]["versionPriority"] = 7.into();
        assert_eq!(
            registrations(builtin, &definitions, &[changed]),
            [Write::Replace(made.clone())]
        );
        let gone = Write::Delete {
            name: "v1.e.org".into(),
            uid: String::new(),
        };
        assert_eq!(registrations(builtin, &[], std::slice::from_ref(made)), [gone]);
        let mut own = made.clone();
        own["metadata"]["labels"] = json!({});
        assert_eq!(registrations(builtin, &[], &[own]), []);
    }

    #[test]
    fn unreachable_services_get_distinct_reasons() {
        let api = json!({"spec": {"service": {"namespace": "n", "name": "s", "port": 443}}});
        let check_availability = |service: Option<&Value>, slices: &[&Value]| {
            unreachable(&api, service, slices).map(|availability| (availability.reason, availability.message))
        };
        let updated = |reason, message: &str| Some((reason, message.to_owned()));
        assert_eq!(
            check_availability(None, &[]),
            updated("ServiceNotFound", "service/s in \"n\" is not present")
        );
        let service = |port: u16| json!({"spec": {"type": "ClusterIP", "ports": [{"name": "web", "port": port}]}});
        let odd = check_availability(Some(&service(80)), &[]);
        assert_eq!(
            odd,
            updated("ServicePortError", "service/s in \"n\" is not listening on port 443")
        );
        let right = service(443);
        let none = check_availability(Some(&right), &[]);
        assert_eq!(
            none,
            updated("EndpointsNotFound", "cannot find endpointslices for service/s in \"n\"")
        );
        let slice = |ready: bool| json!({"ports": [{"name": "web", "port": 1}], "endpoints": [{"conditions": {"ready": ready}}]});
        assert_eq!(check_availability(Some(&right), &[&slice(true)]), None);
        let message = "endpointslices for service/s in \"n\" have no addresses with port name \"web\"";
        assert_eq!(
            check_availability(Some(&right), &[&slice(false)]),
            updated("MissingEndpoints", message)
        );
        assert_eq!(
            check_availability(Some(&json!({"spec": {"type": "ExternalName"}})), &[]),
            None
        );
    }

    #[test]
    fn transition_time_changes_only_with_status() {
        let updated = with_condition(&json!({"status": {}}), &Availability::local(), "t1").expect("a change");
        assert_eq!(with_condition(&updated, &Availability::local(), "t2"), None);
        let passed = with_condition(&updated, &Availability::probed(Ok(())), "t2").expect("a change");
        assert_eq!(passed["status"]["conditions"][0]["lastTransitionTime"], "t1");
        let failed = with_condition(&passed, &Availability::probed(Err("x".into())), "t3").expect("a change");
        assert_eq!(failed["status"]["conditions"][0]["lastTransitionTime"], "t3");
        assert_eq!(failed["status"]["conditions"][0]["reason"], "FailedDiscoveryCheck");
    }
}

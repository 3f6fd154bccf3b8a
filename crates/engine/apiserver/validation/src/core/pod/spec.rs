//! PodSpec validation, for pods and pod templates.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{flag, given, int, items, optional_int, optional_text, text, texts};
use serde_json::Value;

use super::containers::{PodContext, resource_claims, visit};
use super::options::Options;
use super::{resources, scheduling, security, windows};
use crate::core::volumes;
use crate::errors::Errors;
use crate::names::{dns_label, dns_subdomain, dns_subdomain_with_underscore, qualified};
use crate::scalars::addresses::ip_check;
use crate::scalars::formats::in_range;
use crate::{FieldError, Path, labels};

const HOSTNAME_BYTES_MAX: usize = 64;
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_CHARACTERS_MAX: usize = 2048;

/// Validates a pod spec. `name` is the pod's name, or `None` for a template.
pub(crate) fn spec(spec: &Value, name: Option<&str>, options: Options, path: &Path, errors: &mut Errors) {
    let grace = optional_int(&spec["terminationGracePeriodSeconds"]);
    if grace.is_none() {
        errors.required(path.child("terminationGracePeriodSeconds"), "");
    }
    let volumes = volumes::pod(&spec["volumes"], name, options, &path.child("volumes"), errors);
    if options.is_mirror {
        for _ in items(&spec["resourceClaims"]) {
            errors.forbidden("[]", "static pods do not support resource claims");
        }
    } else {
        resource_claims(&spec["resourceClaims"], &path.child("resourceClaims"), errors);
    }
    let claims = items(&spec["resourceClaims"]).iter().map(|c| text(&c["name"]));
    let claims: BTreeSet<&str> = claims.filter(|name| !name.is_empty()).collect();
    let pod = PodContext {
        spec,
        volumes,
        claims: claims.into_iter().collect(),
        grace,
        host_users: spec["hostUsers"].as_bool().unwrap_or(true),
        options,
    };
    pod.containers(&path.child("containers"), errors);
    pod.init_containers(&path.child("initContainers"), errors);
    pod.ephemeral_containers(&path.child("ephemeralContainers"), errors);
    resources::pod(spec, &pod.claims, options, &path.child("resources"), errors);
    host_network(spec, options, &path.child("containers"), errors);
    policies(spec, path, errors);
    errors.extend(labels::labels(&spec["nodeSelector"], &path.child("nodeSelector")));
    security::pod(spec, options, &path.child("securityContext"), errors);
    scheduling::affinity(&spec["affinity"], options, &path.child("affinity"), errors);
    dns(spec, options, &path.child("dnsConfig"), errors);
    for (i, gate) in items(&spec["readinessGates"]).iter().enumerate() {
        let gates = path.child("readinessGates");
        errors.check(
            qualified,
            text(&gate["conditionType"]),
            &gates.index(i).child("conditionType"),
        );
    }
    scheduling::gates(&spec["schedulingGates"], &path.child("schedulingGates"), errors);
    let constraints = path.child("topologySpreadConstraints");
    scheduling::spread(&spec["topologySpreadConstraints"], options, &constraints, errors);
    windows::host_processes(spec, path, errors);
    host_users(spec, options, path, errors);
    hostname_override(spec, &path.child("hostnameOverride"), errors);
    names(spec, options, path, errors);
    if given(&spec["overhead"]) {
        let limits = serde_json::json!({"limits": spec["overhead"]});
        resources::container(&limits, &[], options, &path.child("overhead"), errors);
    }
    windows::operating_system(spec, path, errors);
    env_file_volumes(spec, path, errors);
}

fn host_network(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    if !flag(&spec["hostNetwork"]) {
        return;
    }
    for (i, container) in items(&spec["containers"]).iter().enumerate() {
        let item = path.index(i);
        let ports = item.child("ports");
        for (j, port) in items(&container["ports"]).iter().enumerate() {
            let (host, own) = (int(&port["hostPort"]), int(&port["containerPort"]));
            // A template may omit the host port, which is defaulted in the pod.
            if (options.is_pod || host != 0) && host != own {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.invalid(ports.index(j).child("hostPort"), host, detail);
            }
        }
    }
}

fn policies(spec: &Value, path: &Path, errors: &mut Errors) {
    let restart = ["Always", "OnFailure", "Never"];
    errors.required_one_of(text(&spec["restartPolicy"]), &restart, &path.child("restartPolicy"));
    let dns = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    errors.required_one_of(text(&spec["dnsPolicy"]), &dns, &path.child("dnsPolicy"));
}

fn dns(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    let config = &spec["dnsConfig"];
    let servers = path.child("nameservers");
    if text(&spec["dnsPolicy"]) == "None" {
        if !given(config) {
            errors.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
            return;
        }
        if items(&config["nameservers"]).is_empty() {
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.required(servers, detail);
            return;
        }
    }
    if items(&config["nameservers"]).len() > NAMESERVERS_MAX {
        let detail = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.invalid(servers, config["nameservers"].clone(), &detail);
    }
    for (i, server) in texts(&config["nameservers"]).enumerate() {
        let check = ip_check(options.ambiguous_ips, errors.features());
        errors.check(check, server, &servers.index(i));
    }
    let searches = path.child("searches");
    let list: Vec<&str> = texts(&config["searches"]).collect();
    if list.len() > SEARCHES_MAX {
        let detail = format!("must not have more than {SEARCHES_MAX} search paths");
        errors.invalid(searches, config["searches"].clone(), &detail);
    }
    if list.join(" ").len() > SEARCH_CHARACTERS_MAX {
        let detail =
            format!("must not have more than {SEARCH_CHARACTERS_MAX} characters (including spaces) in the search list");
        errors.invalid(searches, config["searches"].clone(), &detail);
    }
    for (i, search) in list.into_iter().enumerate().filter(|(_, search)| *search != ".") {
        let search = search.strip_suffix('.').unwrap_or(search);
        errors.check(dns_subdomain_with_underscore, search, &searches.index(i));
    }
    for (i, option) in items(&config["options"]).iter().enumerate() {
        if text(&option["name"]).is_empty() {
            errors.required(path.child("options").index(i), "must not be empty");
        }
    }
}

fn host_users(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    if spec["hostUsers"].as_bool() != Some(false) {
        return;
    }
    for (field, shown) in [
        ("hostNetwork", "hostNetwork"),
        ("hostPID", "HostPID"),
        ("hostIPC", "HostIPC"),
    ] {
        if flag(&spec[field]) {
            errors.forbidden(path.child(shown), "when `hostUsers` is false");
        }
    }
    visit(spec, path, |container, path| {
        if !items(&container["volumeDevices"]).is_empty() && !options.user_namespace_devices {
            errors.forbidden(path.child("volumeDevices"), "when `hostUsers` is false");
        }
    });
}

fn names(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    let named = |field: &'static str, check: fn(&str) -> Vec<String>, errors: &mut Errors| {
        let value = text(&spec[field]);
        if !value.is_empty() {
            errors.check(check, value, &path.child(field));
        }
    };
    named("serviceAccountName", dns_subdomain, errors);
    named("nodeName", dns_subdomain, errors);
    if let Some(seconds) = optional_int(&spec["activeDeadlineSeconds"]) {
        let field = path.child("activeDeadlineSeconds");
        errors.all(in_range(seconds, 1, i64::from(i32::MAX)), seconds, &field);
    }
    named("hostname", dns_label, errors);
    named("subdomain", dns_label, errors);
    scheduling::tolerations(&spec["tolerations"], &path.child("tolerations"), errors);
    let aliases = path.child("hostAliases");
    for (i, alias) in items(&spec["hostAliases"]).iter().enumerate() {
        let item = aliases.index(i);
        let check = ip_check(options.ambiguous_ips, errors.features());
        errors.check(check, text(&alias["ip"]), &item.child("ip"));
        for (j, name) in texts(&alias["hostnames"]).enumerate() {
            errors.check(dns_subdomain, name, &item.child("hostnames").index(j));
        }
    }
    named("priorityClassName", dns_subdomain, errors);
    if let Some(class) = optional_text(&spec["runtimeClassName"]) {
        errors.check(dns_subdomain, class, &path.child("runtimeClassName"));
    }
    if let Some(policy) = optional_text(&spec["preemptionPolicy"]) {
        let policies = ["PreemptLowerPriority", "Never"];
        errors.required_one_of(policy, &policies, &path.child("preemptionPolicy"));
    }
}

fn hostname_override(spec: &Value, path: &Path, errors: &mut Errors) {
    let Some(name) = optional_text(&spec["hostnameOverride"]) else {
        return;
    };
    for field in ["setHostnameAsFQDN", "hostNetwork"] {
        if flag(&spec[field]) {
            errors.forbidden(path, &format!("may not be specified when {field} is true"));
        }
    }
    if name.len() > HOSTNAME_BYTES_MAX {
        errors.push(FieldError::too_long(path, HOSTNAME_BYTES_MAX));
    }
    errors.check(dns_subdomain, name, path);
}

/// Checks that each `fileKeyRef` names an `emptyDir` volume.
fn env_file_volumes(spec: &Value, path: &Path, errors: &mut Errors) {
    let is_empty_dir: BTreeMap<&str, bool> = items(&spec["volumes"])
        .iter()
        .map(|volume| (text(&volume["name"]), given(&volume["emptyDir"])))
        .collect();
    visit(spec, path, |container, path| {
        let list = path.child("env");
        for (i, variable) in items(&container["env"]).iter().enumerate() {
            let reference = &variable["valueFrom"]["fileKeyRef"];
            if !given(reference) {
                continue;
            }
            let (item, name) = (list.index(i), text(&reference["volumeName"]));
            let field = item.child("valueFrom.fileKeyRef.volumeName");
            match is_empty_dir.get(name).copied() {
                None => errors.not_found(field, name),
                Some(false) => errors.invalid(field, name, "referenced volume must be of type emptyDir"),
                Some(true) => {}
            }
        }
    });
}

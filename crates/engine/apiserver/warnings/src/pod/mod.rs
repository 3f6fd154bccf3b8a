//! Warnings for pods and pod templates, in upstream's order (`pkg/api/pod/warnings.go`).

pub(crate) mod apparmor;
mod containers;
mod ports;
mod scheduling;
mod volumes;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use engenho_apimachinery::json::{given, items, optional_int, text, texts};
use engenho_apimachinery::quote::go_quoted;
use engenho_validation::names::dns_label;
use serde_json::Value;

use crate::{addresses, amounts};

/// Annotations that no longer have any effect, with their messages.
const DEAD_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";

/// Text that a function writes when it is displayed. Unlike the result of `fmt::from_fn`, it can be copied.
#[derive(Clone, Copy)]
struct Shown<F>(F);

impl<F: Fn(&mut Formatter<'_>) -> fmt::Result> Display for Shown<F> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0(f)
    }
}

/// A pod or pod template, with its field path.
pub(super) struct PodInfo<'a> {
    /// Prefix of field paths: empty for a pod, otherwise the template's path and a dot.
    prefix: String,
    is_template: bool,
    spec: &'a Value,
    annotations: &'a Value,
}

impl<'a> PodInfo<'a> {
    fn new(prefix: String, is_template: bool, pod: &'a Value) -> Self {
        Self {
            prefix,
            is_template,
            spec: &pod["spec"],
            annotations: &pod["metadata"]["annotations"],
        }
    }

    /// Returns the path of a spec field. Like the other paths, it is formatted only for a warning.
    fn at(&self, field: impl Display + Copy) -> impl Display + Copy {
        Shown(move |f: &mut Formatter<'_>| write!(f, "{}spec.{field}", self.prefix))
    }

    /// Returns the path of an annotation.
    fn annotation(&self, key: &str) -> String {
        format!("{}metadata.annotations[{key}]", self.prefix)
    }

    fn has_annotation(&self, key: &str) -> bool {
        given(&self.annotations[key])
    }

    /// Iterates over the init, regular and ephemeral containers with their paths.
    fn containers(&self) -> impl Iterator<Item = (&'a Value, impl Display + Copy)> {
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(|kind| {
                let at = self.at(kind);
                let list = items(&self.spec[kind]).iter().enumerate();
                list.map(move |(i, container)| (container, Shown(move |f: &mut Formatter<'_>| write!(f, "{at}[{i}]"))))
            })
    }
}

/// Returns the warnings for a Pod on create.
pub(crate) fn create(pod: &Value) -> Vec<String> {
    let target = PodInfo::new(String::new(), false, pod);
    let mut warnings = Vec::new();
    apparmor::of_pod(&target, &mut warnings);
    let wrong = dns_label(text(&pod["metadata"]["name"]));
    if !wrong.is_empty() {
        warnings.push(format!(
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [{}]",
            wrong.join(" ")
        ));
    }
    check(&target, &mut warnings);
    warnings
}

/// Returns the warnings for the IP addresses in a pod's status.
pub(crate) fn update_status(pod: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for list in ["podIPs", "hostIPs"] {
        for (i, address) in items(&pod["status"][list]).iter().enumerate() {
            let at = format_args!("status.{list}[{i}].ip");
            addresses::ip(at, text(&address["ip"]), &mut warnings);
        }
    }
    warnings
}

/// Returns the warnings for the pod template at the path `at`.
pub(crate) fn template(template: &Value, at: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if template.is_object() {
        check(&PodInfo::new(format!("{at}."), true, template), &mut warnings);
    }
    warnings
}

fn check(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    scheduling::nodes(target, warnings);
    scheduling::spread(target, warnings);
    for (key, message) in DEAD_ANNOTATIONS {
        if target.has_annotation(key) {
            warnings.push(format!("{}: {message}", target.annotation(key)));
        }
    }
    volumes::plugins(target, warnings);
    volumes::overlaps(items(&target.spec["volumes"]), warnings);
    duplicates(target, "hostAliases", "ip", warnings);
    duplicates(target, "imagePullSecrets", "name", warnings);
    for (i, secret) in items(&target.spec["imagePullSecrets"]).iter().enumerate() {
        if text(&secret["name"]).is_empty() {
            warnings.push(format!(
                "{}[{i}].name: invalid empty name \"\"",
                target.at("imagePullSecrets")
            ));
        }
    }
    for resource in ["memory", "ephemeral-storage"] {
        let at = format_args!("{}[{resource}]", target.at("overhead"));
        amounts::bytes(&target.spec["overhead"][resource], at, warnings);
    }
    if !given(&target.spec["securityContext"]["seccompProfile"]) && target.has_annotation(SECCOMP_OF_POD) {
        warnings.push(containers::seccomp(target, SECCOMP_OF_POD));
    }
    for (container, at) in target.containers() {
        containers::check(target, container, &at, warnings);
    }
    ports::definitions(target, warnings);
    ports::names(target, warnings);
    if optional_int(&target.spec["terminationGracePeriodSeconds"]).is_some_and(|seconds| seconds < 0) {
        warnings.push(format!(
            "{}: must be >= 0; negative values are invalid and will be treated as 1",
            target.at("terminationGracePeriodSeconds")
        ));
    }
    scheduling::pods(target, warnings);
    for (i, server) in texts(&target.spec["dnsConfig"]["nameservers"]).enumerate() {
        addresses::ip(target.at(&format!("dnsConfig.nameservers[{i}]")), server, warnings);
    }
    for (i, alias) in items(&target.spec["hostAliases"]).iter().enumerate() {
        addresses::ip(target.at(&format!("hostAliases[{i}].ip")), text(&alias["ip"]), warnings);
    }
}

/// Adds a warning for each list item whose `key` repeats that of an earlier item.
fn duplicates(target: &PodInfo<'_>, list: &str, key: &str, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (i, item) in items(&target.spec[list]).iter().enumerate() {
        let value = text(&item[key]);
        if !seen.insert(value) {
            warnings.push(format!(
                "{}[{i}].{key}: duplicate {key} {}",
                target.at(list),
                go_quoted(value)
            ));
        }
    }
}

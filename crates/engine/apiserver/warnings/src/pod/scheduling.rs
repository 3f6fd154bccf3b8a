//! Warnings for scheduling constraints: deprecated node labels, and null selectors that match no pod.

use engenho_apimachinery::json::{given, items, text};
use serde_json::Value;

use super::PodInfo;
use crate::labels;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Adds the warnings for `nodeSelector` and node affinity.
pub(super) fn nodes(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    for (label, message) in labels::in_keys(&target.spec["nodeSelector"]) {
        warnings.push(format!("{}[{label}]: {message}", target.at("nodeSelector")));
    }
    let affinity = &target.spec["affinity"]["nodeAffinity"];
    let at = target.at("affinity.nodeAffinity");
    for (i, term) in items(&affinity[REQUIRED]["nodeSelectorTerms"]).iter().enumerate() {
        labels::in_required_term(term, format_args!("{at}.{REQUIRED}.nodeSelectorTerms[{i}]"), warnings);
    }
    for (i, term) in items(&affinity[PREFERRED]).iter().enumerate() {
        let at = format_args!("{at}.{PREFERRED}[{i}].preference");
        labels::in_preferred_term(&term["preference"], at, warnings);
    }
}

/// Adds the warnings for topology spread constraints.
pub(super) fn spread(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    let at = target.at("topologySpreadConstraints");
    for (i, constraint) in items(&target.spec["topologySpreadConstraints"]).iter().enumerate() {
        let key = text(&constraint["topologyKey"]);
        if let Some(message) = labels::deprecated(key) {
            warnings.push(format!("{at}[{i}].topologyKey: {key} is {message}"));
        }
        selector(constraint, &format!("{at}[{i}]"), warnings);
    }
}

/// Adds the warnings for pod affinity and anti-affinity.
pub(super) fn pods(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let affinity = &target.spec["affinity"][kind];
        let at = format_args!("{}.{kind}", target.at("affinity"));
        for (i, term) in items(&affinity[REQUIRED]).iter().enumerate() {
            selector(term, &format!("{at}.{REQUIRED}[{i}]"), warnings);
        }
        for (i, term) in items(&affinity[PREFERRED]).iter().enumerate() {
            let at = format!("{at}.{PREFERRED}[{i}].podAffinityTerm");
            selector(&term["podAffinityTerm"], &at, warnings);
        }
    }
}

fn selector(term: &Value, at: &str, warnings: &mut Vec<String>) {
    if !given(&term["labelSelector"]) {
        warnings.push(format!(
            "{at}.labelSelector: a null labelSelector results in matching no pod"
        ));
    }
}

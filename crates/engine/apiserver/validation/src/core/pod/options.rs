//! Checks that an update relaxes because the old object already failed them (upstream `PodValidationOptions`).

use engenho_apimachinery::json::{flag, given, items, optional_text, text, texts};
use serde_json::Value;

use super::restart::Restarts;
use super::{resources, security};
use crate::scalars::addresses::strict_ip;
use crate::scalars::paths;
use crate::{Path, labels};

/// Options for validating a pod spec.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    /// True for the spec of a pod, false for that of a template.
    pub is_pod: bool,
    /// Allows invalid label values in pod affinity selectors.
    pub lenient_selectors: bool,
    /// Allows invalid label values in the required node affinity.
    pub lenient_node_affinity: bool,
    /// Allows invalid selectors in topology spread constraints.
    pub lenient_spread_selectors: bool,
    /// Allows huge page quantities that are not multiples of the page size.
    pub indivisible_huge_pages: bool,
    /// Allows paths of projected tokens that leave the volume.
    pub non_local_token_paths: bool,
    /// Allows namespaced sysctls although the pod shares that namespace with the host.
    pub host_sysctls: bool,
    /// Allows every `seLinuxChangePolicy`.
    pub any_selinux_change_policy: bool,
    /// Allows a deletion cost that is not an integer.
    pub invalid_deletion_cost: bool,
    /// Allows block devices in a pod with its own user namespace.
    pub user_namespace_devices: bool,
    /// Allows the resize policy `RestartContainer` for init containers that are not sidecars.
    pub init_resize_restarts: bool,
    /// Allows ambiguous IP addresses in host aliases and nameservers. Upstream rejects every update of such a pod.
    pub ambiguous_ips: bool,
    /// Allows image volumes without a reference.
    pub empty_image_references: bool,
    /// The restart features that are allowed even if their gates are off.
    pub restarts: Restarts,
    /// True for the mirror pod of a static pod.
    pub is_mirror: bool,
}

impl Options {
    /// Returns the options for a create.
    pub(crate) fn new(is_pod: bool) -> Self {
        Self {
            is_pod,
            ..Self::default()
        }
    }

    /// Returns the options for an update of an object with this metadata and pod spec.
    pub(crate) fn replacing(is_pod: bool, old_metadata: &Value, old: &Value) -> Self {
        let cost = optional_text(&old_metadata["annotations"][DELETION_COST]);
        Self {
            is_pod,
            lenient_selectors: affinity_terms(old).any(|term| {
                ["labelSelector", "namespaceSelector"]
                    .iter()
                    .any(|s| labels::has_invalid_value(&term[*s]))
            }),
            lenient_node_affinity: has_invalid_value(
                &old["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"],
            ),
            lenient_spread_selectors: items(&old["topologySpreadConstraints"])
                .iter()
                .any(|c| !labels::selector(&c["labelSelector"], false, &Path::Root).is_empty()),
            indivisible_huge_pages: containers(old).any(|c| resources::has_indivisible_huge_pages(&c["resources"])),
            non_local_token_paths: tokens(old)
                .any(|t| !paths::local_non_reserved(text(&t["path"]), &Path::Root).is_empty()),
            host_sysctls: items(&old["securityContext"]["sysctls"]).iter().any(|s| {
                security::host_sysctl(text(&s["name"]), flag(&old["hostNetwork"]), flag(&old["hostIPC"])).is_some()
            }),
            any_selinux_change_policy: given(&old["securityContext"]["seLinuxChangePolicy"]),
            invalid_deletion_cost: cost.is_some_and(|c| !is_deletion_cost(c)),
            user_namespace_devices: old["hostUsers"] == false
                && containers(old).any(|c| !items(&c["volumeDevices"]).is_empty()),
            init_resize_restarts: items(&old["initContainers"])
                .iter()
                .filter(|c| c["restartPolicy"] != "Always")
                .flat_map(|c| items(&c["resizePolicy"]))
                .any(|policy| policy["restartPolicy"] == "RestartContainer"),
            ambiguous_ips: texts(&old["dnsConfig"]["nameservers"])
                .chain(items(&old["hostAliases"]).iter().map(|alias| text(&alias["ip"])))
                .any(|ip| !strict_ip(ip).is_empty()),
            empty_image_references: items(&old["volumes"])
                .iter()
                .any(|volume| given(&volume["image"]) && text(&volume["image"]["reference"]).is_empty()),
            restarts: Restarts::used_by(old),
            is_mirror: false,
        }
    }
}

/// The annotation that ranks pods for deletion when a ReplicaSet scales down.
pub(crate) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Returns true for a 32-bit integer without a plus sign or leading zeros.
pub(crate) fn is_deletion_cost(cost: &str) -> bool {
    let padded = cost.starts_with('+') || (cost.starts_with('0') && cost != "0");
    !padded && cost.parse::<i32>().is_ok()
}

/// Iterates over the init, regular and ephemeral containers of a pod spec.
pub(crate) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|list| items(&spec[list]))
}

fn affinity_terms(spec: &Value) -> impl Iterator<Item = &Value> {
    ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|kind| {
        let affinity = &spec["affinity"][kind];
        let required = items(&affinity["requiredDuringSchedulingIgnoredDuringExecution"]).iter();
        let preferred = items(&affinity["preferredDuringSchedulingIgnoredDuringExecution"]).iter();
        required.chain(preferred.map(|p| &p["podAffinityTerm"]))
    })
}

/// Returns true if a node selector contains an invalid label value.
pub(crate) fn has_invalid_value(selector: &Value) -> bool {
    items(&selector["nodeSelectorTerms"])
        .iter()
        .any(labels::has_invalid_value)
}

fn tokens(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["volumes"])
        .iter()
        .flat_map(|v| items(&v["projected"]["sources"]))
        .map(|s| &s["serviceAccountToken"])
        .filter(|t| given(t))
}

//! Registry of the baseline and restricted checks, by policy version.

mod host;
mod pod;
mod privileges;
mod profiles;
mod sysctls;
mod users;
mod volumes;

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::level::{Level, LevelVersion, Version};
use pod::Pod;

/// The newest minor version whose rules are known.
pub const NEWEST_MINOR: u64 = KubernetesVersion::KNOWN[KubernetesVersion::KNOWN.len() - 1].minor() as u64;

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// A short description of the forbidden setting.
    pub reason: &'static str,
    /// The containers, fields and values that violate the check.
    pub detail: String,
}

/// All failed checks of a pod, in the order of the checks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Violations(pub Vec<Violation>);

impl Violations {
    /// Returns true if there are no violations.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns only the reasons: `host namespaces, privileged`.
    pub fn reasons(&self) -> String {
        let reasons: Vec<&str> = self.0.iter().map(|violation| violation.reason).collect();
        reasons.join(", ")
    }

    /// Returns each reason with its detail: `host namespaces (hostPID=true), privileged (container "c" must not ...)`.
    pub fn details(&self) -> String {
        let details: Vec<String> = self
            .0
            .iter()
            .map(|violation| match violation.detail.as_str() {
                "" => violation.reason.to_owned(),
                detail => format!("{} ({detail})", violation.reason),
            })
            .collect();
        details.join(", ")
    }
}

type Rule = fn(&Pod<'_>) -> Option<Violation>;

/// A check and its rules, each with the minor version from which it applies.
struct Check {
    id: &'static str,
    rules: &'static [(u64, Rule)],
    /// The baseline check that this one replaces, from the version of its first rule on.
    overrides: Option<&'static str>,
}

const fn check(id: &'static str, rules: &'static [(u64, Rule)]) -> Check {
    Check {
        id,
        rules,
        overrides: None,
    }
}

const fn instead_of(overridden: &'static str, id: &'static str, rules: &'static [(u64, Rule)]) -> Check {
    Check {
        id,
        rules,
        overrides: Some(overridden),
    }
}

/// The baseline checks, sorted by ID, which is their order in messages.
const BASELINE: [Check; 12] = [
    check("appArmorProfile", &[(0, profiles::app_armor)]),
    check("capabilities_baseline", &[(0, privileges::added_capabilities)]),
    check("hostNamespaces", &[(0, host::namespaces)]),
    check("hostPathVolumes", &[(0, volumes::host_path)]),
    check("hostPorts", &[(0, host::ports)]),
    check("hostProbesAndHostLifecycle", &[(34, host::probes_and_lifecycle)]),
    check("privileged", &[(0, privileges::privileged)]),
    check(
        "procMount",
        &[
            (0, profiles::proc_mount),
            (35, |pod| unless_user_namespace(pod, profiles::proc_mount)),
        ],
    ),
    check(
        "seLinuxOptions",
        &[(0, profiles::se_linux_1_0), (31, profiles::se_linux_1_31)],
    ),
    check(
        "seccompProfile_baseline",
        &[(0, profiles::seccomp_annotations), (19, profiles::seccomp_fields)],
    ),
    check(
        "sysctls",
        &[
            (0, sysctls::allowed_1_0),
            (27, sysctls::allowed_1_27),
            (29, sysctls::allowed_1_29),
            (32, sysctls::allowed_1_32),
            (37, sysctls::allowed_1_37),
        ],
    ),
    check("windowsHostProcess", &[(0, host::windows_process)]),
];

/// The restricted checks, sorted by ID.
const RESTRICTED: [Check; 7] = [
    check(
        "allowPrivilegeEscalation",
        &[
            (8, privileges::escalation),
            (25, |pod| unless_windows(pod, privileges::escalation)),
        ],
    ),
    instead_of(
        "capabilities_baseline",
        "capabilities_restricted",
        &[
            (22, privileges::dropped_capabilities),
            (25, |pod| unless_windows(pod, privileges::dropped_capabilities)),
        ],
    ),
    instead_of("procMount", "procMount_restricted", &[(35, profiles::proc_mount)]),
    instead_of("hostPathVolumes", "restrictedVolumes", &[(0, volumes::restricted)]),
    check(
        "runAsNonRoot",
        &[
            (0, users::non_root),
            (35, |pod| unless_user_namespace(pod, users::non_root)),
        ],
    ),
    check(
        "runAsUser",
        &[(23, users::user), (35, |pod| unless_user_namespace(pod, users::user))],
    ),
    instead_of(
        "seccompProfile_baseline",
        "seccompProfile_restricted",
        &[
            (19, profiles::seccomp_required),
            (25, |pod| unless_windows(pod, profiles::seccomp_required)),
        ],
    ),
];

/// Skips a rule for Windows pods, which cannot set Linux-only fields.
fn unless_windows(pod: &Pod<'_>, rule: Rule) -> Option<Violation> {
    if pod.is_windows() { None } else { rule(pod) }
}

/// Skips a rule for pods with their own user namespace, whose root has no privileges on the host.
fn unless_user_namespace(pod: &Pod<'_>, rule: Rule) -> Option<Violation> {
    if pod.spec["hostUsers"] == false {
        None
    } else {
        rule(pod)
    }
}

impl Check {
    /// Returns the rule that applies at a minor version.
    fn rule(&self, minor: u64) -> Option<Rule> {
        let mut held = self.rules.iter().rev();
        held.find(|(since, _)| *since <= minor).map(|(_, rule)| *rule)
    }
}

/// Evaluates a pod or pod template against a level and returns the violations. `latest`, and versions that are newer
/// than the cluster's, mean the cluster's version.
pub fn evaluate(cluster: KubernetesVersion, policy: LevelVersion, metadata: &Value, spec: &Value) -> Violations {
    let latest = u64::from(cluster.minor());
    let minor = match policy.version {
        Version::Latest => latest,
        Version::Minor(minor) => minor.min(latest),
    };
    let restricted: &[Check] = match policy.level {
        Level::Privileged => return Violations::default(),
        Level::Baseline => &[],
        Level::Restricted => &RESTRICTED,
    };
    let overridden = |id: &str| {
        restricted
            .iter()
            .any(|check| check.overrides == Some(id) && check.rule(minor).is_some())
    };
    let pod = Pod { metadata, spec };
    let baseline = BASELINE.iter().filter(|check| !overridden(check.id));
    let rules = baseline.chain(restricted).filter_map(|check| check.rule(minor));
    Violations(rules.filter_map(|rule| rule(&pod)).collect())
}

#[cfg(test)]
mod tests;

//! Metrics of Pod Security admission.

use engenho_features::KubernetesVersion;
use engenho_podsecurity::{Level, LevelVersion, Outcome, Policy, Version, audit};
use prometheus::IntCounterVec;

use super::RegistryBuilder;

/// Counters of the evaluations of pods and pod templates.
pub(crate) struct PodSecurityMetrics {
    evaluations: IntCounterVec,
    exemptions: IntCounterVec,
    errors: IntCounterVec,
}

impl PodSecurityMetrics {
    pub(crate) fn new(builder: &RegistryBuilder) -> Self {
        let labels = |own: &[&'static str]| [own, &["request_operation", "resource", "subresource"]].concat();
        let metrics = Self {
            evaluations: builder.counters(
                "pod_security_evaluations_total",
                "Number of Pod Security evaluations. The audit and warn modes count only violations",
                &labels(&["decision", "policy_level", "policy_version", "mode"]),
            ),
            exemptions: builder.counters(
                "pod_security_exemptions_total",
                "Number of requests that were exempt from Pod Security",
                &labels(&[]),
            ),
            errors: builder.counters(
                "pod_security_errors_total",
                "Number of Pod Security evaluations in namespaces with invalid policy labels",
                &labels(&["fatal"]),
            ),
        };
        // As upstream, the common series exist from the start, so that `increase` sees the first exemption.
        for operation in ["create", "update"] {
            for resource in ["pod", "controller"] {
                metrics.exemptions.with_label_values(&[operation, resource, ""]);
            }
        }
        metrics
    }

    /// Counts an outcome. `request` has the labels for the operation, the resource and the subresource.
    pub(crate) fn record(&self, request: [&str; 3], cluster: KubernetesVersion, policy: &Policy, outcome: &Outcome) {
        let count =
            |counters: &IntCounterVec, own: &[&str]| counters.with_label_values(&[own, &request].concat()).inc();
        let evaluated = |decision: &str, standard: LevelVersion, mode: &str| {
            let version = version_label(standard, cluster);
            count(&self.evaluations, &[decision, standard.level.as_str(), &version, mode]);
        };
        for (annotation, _) in &outcome.audit {
            match *annotation {
                audit::EXEMPT => count(&self.exemptions, &[]),
                audit::ERROR => count(&self.errors, &["false"]),
                audit::ENFORCE_POLICY if outcome.allowed() => evaluated("allow", policy.enforce, "enforce"),
                audit::ENFORCE_POLICY => evaluated("deny", policy.enforce, "enforce"),
                audit::AUDIT_VIOLATIONS => evaluated("deny", policy.audit, "audit"),
                _ => {}
            }
        }
        if !outcome.warnings.is_empty() {
            evaluated("deny", policy.warn, "warn");
        }
    }
}

/// Returns the `policy_version` label. Versions after the cluster's share one value, which bounds the cardinality.
fn version_label(standard: LevelVersion, cluster: KubernetesVersion) -> String {
    match standard.version {
        _ if standard.level == Level::Privileged => Version::Latest.to_string(),
        Version::Minor(minor) if minor > u64::from(cluster.minor()) => "future".to_owned(),
        version => version.to_string(),
    }
}

//! Deprecated functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::{
    Config, LevelVersion, Outcome, Request, Violations, check_pods_at, evaluate_at, evaluate_pod_at,
    evaluate_template_at,
};

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `evaluate_at`")]
pub fn evaluate(policy: LevelVersion, metadata: &Value, spec: &Value) -> Violations {
    evaluate_at(KubernetesVersion::V1_34, policy, metadata, spec)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `evaluate_pod_at`")]
pub fn evaluate_pod(config: &Config, request: &Request<'_>, pod: &Value, old: Option<&Value>) -> Outcome {
    evaluate_pod_at(KubernetesVersion::V1_34, config, request, pod, old)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `evaluate_template_at`")]
pub fn evaluate_template(config: &Config, request: &Request<'_>, template: &Value) -> Outcome {
    evaluate_template_at(KubernetesVersion::V1_34, config, request, template)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `check_pods_at`")]
pub fn check_pods<'a>(
    config: &Config,
    namespace: &str,
    enforce: LevelVersion,
    pods: impl IntoIterator<Item = &'a Value>,
    in_time: impl FnMut() -> bool,
) -> Vec<String> {
    check_pods_at(KubernetesVersion::V1_34, config, namespace, enforce, pods, in_time)
}

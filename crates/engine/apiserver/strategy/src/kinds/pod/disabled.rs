//! Pod spec fields whose feature gates are off. Unlike upstream, image volumes are kept: the kubelet supports them.

use serde_json::{Map, Value};

use crate::gate::{self, Gate};
use crate::json;

const CONTAINERS: &str = "containers|initContainers|ephemeralContainers.*";

const GATES: [Gate; 4] = [
    // ClusterTrustBundleProjection.
    Gate(&["volumes.*.projected.sources.*.clusterTrustBundle"]),
    // PodCertificateRequest.
    Gate(&["volumes.*.projected.sources.*.podCertificate"]),
    // HostnameOverride.
    Gate(&["hostnameOverride"]),
    // EnvFiles.
    Gate(&["containers|initContainers|ephemeralContainers.*.env.*.valueFrom.fileKeyRef"]),
];
/// The ContainerStopSignals feature gate.
const STOP_SIGNALS: Gate = Gate(&["containers|initContainers|ephemeralContainers.*.lifecycle.stopSignal"]);
/// The ContainerRestartRules feature gate. It also covers init container restart policies other than `Always`.
const RESTART_RULES: Gate = Gate(&[
    "containers|ephemeralContainers.*.restartPolicy",
    "containers|initContainers|ephemeralContainers.*.restartPolicyRules",
]);

/// Drops the disabled fields of a pod spec, except for features that `old` already uses.
pub(crate) fn drop_disabled_fields(spec: &mut Value, old: &Value) {
    gate::apply_all(&GATES, spec, old);
    if !STOP_SIGNALS.is_used_by(old) {
        json::for_each(spec, CONTAINERS, &mut |container| {
            if !container["lifecycle"]["stopSignal"].is_null() {
                json::remove(container, "lifecycle.stopSignal");
                if container["lifecycle"].as_object().is_some_and(Map::is_empty) {
                    json::remove(container, "lifecycle");
                }
            }
        });
    }
    let is_disabled_policy = |policy: &Value| !policy.is_null() && policy != "Always";
    if !RESTART_RULES.is_used_by(old) && !json::any(old, "initContainers.*.restartPolicy", &is_disabled_policy) {
        RESTART_RULES.apply(spec, old);
        json::for_each(spec, "initContainers.*", &mut |container| {
            if is_disabled_policy(&container["restartPolicy"]) {
                json::remove(container, "restartPolicy");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn disabled_fields_are_dropped_unless_in_use() {
        let hook = json!({"sleep": {"seconds": 1}});
        let sent = json!({
            "hostnameOverride": "a",
            "containers": [
                {"name": "c", "restartPolicy": "Never", "restartPolicyRules": [{}], "lifecycle": {"stopSignal": "SIGHUP"}},
                {"lifecycle": {"stopSignal": "SIGHUP", "preStop": hook}, "env": [{"valueFrom": {"fileKeyRef": {}}}]}],
            "initContainers": [{"restartPolicy": "Always"}, {"restartPolicy": "Never"}],
            "volumes": [
                {"projected": {"sources": [{"clusterTrustBundle": {}}, {"podCertificate": {}}]}},
                {"image": {"reference": "r"}}],
        });
        let mut spec = sent.clone();
        drop_disabled_fields(&mut spec, &sent);
        assert_eq!(spec, sent);
        drop_disabled_fields(&mut spec, &Value::Null);
        let expected = json!({
            "containers": [{"name": "c"}, {"lifecycle": {"preStop": hook}, "env": [{"valueFrom": {}}]}],
            "initContainers": [{"restartPolicy": "Always"}, {}],
            "volumes": [{"projected": {"sources": [{}, {}]}}, {"image": {"reference": "r"}}],
        });
        assert_eq!(spec, expected);
    }
}

//! Pod fields behind feature gates. Unlike in Kubernetes 1.34, image volumes are kept: the kubelet supports them.

use engenho_features::{Feature, Features};
use serde_json::{Map, Value};

use crate::gate::{self, Gate};
use crate::json;

const CONTAINERS: &str = "containers|initContainers|ephemeralContainers.*";

pub(super) const STATUS_GATES: &[Gate] = &[
    Gate::new(Feature::CSIVolumeHealth, &["status.volumeHealth"]),
    Gate::new(Feature::DRAExtendedResource, &["status.extendedResourceClaimStatus"]),
    Gate::new(
        Feature::DRANodeAllocatableResources,
        &["status.nodeAllocatableResourceClaimStatuses"],
    ),
    Gate::new(
        Feature::InPlacePodLevelResourcesVerticalScaling,
        &["status.allocatedResources|resources"],
    ),
    Gate::new(
        Feature::ResourceHealthStatus,
        &["status.containerStatuses|initContainerStatuses|ephemeralContainerStatuses.*.allocatedResourcesStatus"],
    ),
    Gate::new(
        Feature::ResourceHealthStatusMessage,
        &[
            "status.containerStatuses|initContainerStatuses.*.allocatedResourcesStatus.*.resources.*.message",
            "status.ephemeralContainerStatuses.*.allocatedResourcesStatus.*.resources.*.message",
        ],
    ),
    Gate::new(
        Feature::ImageVolumeWithDigest,
        &["status.containerStatuses|initContainerStatuses|ephemeralContainerStatuses.*.volumeMounts.*.volumeStatus"],
    ),
];

const SPEC_GATES: &[Gate] = &[
    Gate::new(
        Feature::ClusterTrustBundleProjection,
        &["volumes.*.projected.sources.*.clusterTrustBundle"],
    ),
    Gate::new(
        Feature::PodCertificateRequest,
        &["volumes.*.projected.sources.*.podCertificate"],
    ),
    Gate::new(Feature::HostnameOverride, &["hostnameOverride"]),
    Gate::new(
        Feature::EnvFiles,
        &["containers|initContainers|ephemeralContainers.*.env.*.valueFrom.fileKeyRef"],
    ),
    Gate::new(Feature::GenericWorkload, &["schedulingGroup"]),
    Gate::new(Feature::EvictionRequestAPI, &["evictionResponders"]),
    Gate::new(Feature::EmptyDirVolumeMode, &["volumes.*.emptyDir.mode"]),
    Gate::new(
        Feature::AtomicWriteVolumeUserFields,
        &[
            "volumes.*.configMap|secret|downwardAPI|projected.defaultUser",
            "volumes.*.configMap|secret|downwardAPI.items.*.user",
            "volumes.*.projected.sources.*.configMap|secret|downwardAPI.items.*.user",
            "volumes.*.projected.sources.*.serviceAccountToken|clusterTrustBundle|podCertificate.user",
        ],
    ),
    Gate::new(
        Feature::VolumeBindMountOptions,
        &["containers|initContainers|ephemeralContainers.*.volumeMounts.*.bindMountOptions"],
    ),
    Gate::new(
        Feature::GRPCContainerProbeTLS,
        &["containers|initContainers|ephemeralContainers.*.livenessProbe|readinessProbe|startupProbe.grpc.mode"],
    ),
    Gate::new(
        Feature::H2CContainerProbe,
        &[
            "containers|initContainers|ephemeralContainers.*.livenessProbe|readinessProbe|startupProbe.httpGet.protocol",
            "containers|initContainers|ephemeralContainers.*.lifecycle.postStart|preStop.httpGet.protocol",
        ],
    ),
];
const STOP_SIGNALS: Gate = Gate::new(
    Feature::ContainerStopSignals,
    &["containers|initContainers|ephemeralContainers.*.lifecycle.stopSignal"],
);
/// This gate also covers init container restart policies other than `Always`.
const RESTART_RULES: Gate = Gate::new(
    Feature::ContainerRestartRules,
    &[
        "containers|ephemeralContainers.*.restartPolicy",
        "containers|initContainers|ephemeralContainers.*.restartPolicyRules",
    ],
);

/// Drops the disabled fields of a pod spec, except for features that `old` already uses.
pub(crate) fn drop_disabled_fields(spec: &mut Value, old: &Value, features: Features) {
    gate::apply_all(SPEC_GATES, spec, old, features);
    if !STOP_SIGNALS.allows(old, features) {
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
    if !RESTART_RULES.allows(old, features) && !json::any(old, "initContainers.*.restartPolicy", &is_disabled_policy) {
        RESTART_RULES.apply(spec, old, features);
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
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    #[test]
    fn alpha_fields_of_1_37_are_dropped() {
        let spec = |extra: bool| {
            let with = |mut object: Value, field: &str| {
                if extra {
                    object[field] = json!(1);
                }
                object
            };
            let keys = json!({"items": [with(json!({"key": "k"}), "user")]});
            let token = with(json!({"path": "p"}), "user");
            let projected = json!({"sources": [{"secret": keys}, {"serviceAccountToken": token}]});
            let get = json!({"httpGet": with(json!({"port": 1}), "protocol")});
            let container = json!({
                "volumeMounts": [with(json!({"name": "v"}), "bindMountOptions")],
                "livenessProbe": {"grpc": with(json!({"port": 1}), "mode")},
                "startupProbe": get,
                "lifecycle": {"preStop": get},
            });
            let volumes = json!([
                {"emptyDir": with(json!({}), "mode")},
                {"configMap": with(keys, "defaultUser")},
                {"projected": with(projected, "defaultUser")},
            ]);
            with(
                json!({"containers": [container], "volumes": volumes}),
                "evictionResponders",
            )
        };
        let mut sent = spec(true);
        drop_disabled_fields(&mut sent, &Value::Null, Features::for_version(KubernetesVersion::V1_37));
        assert_eq!(sent, spec(false));
    }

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
        let features = Features::for_version(KubernetesVersion::V1_34);
        let mut spec = sent.clone();
        drop_disabled_fields(&mut spec, &sent, features);
        assert_eq!(spec, sent);
        drop_disabled_fields(&mut spec, &Value::Null, features);
        let expected = json!({
            "containers": [{"name": "c"}, {"lifecycle": {"preStop": hook}, "env": [{"valueFrom": {}}]}],
            "initContainers": [{"restartPolicy": "Always"}, {}],
            "volumes": [{"projected": {"sources": [{}, {}]}}, {"image": {"reference": "r"}}],
        });
        assert_eq!(spec, expected);
    }
}

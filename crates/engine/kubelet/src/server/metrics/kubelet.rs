//! The kubelet's metrics that describe its current state, and `/metrics/slis`.

use std::collections::BTreeSet;

use engenho_features::Feature;
use engenho_podspec::{CgroupVersion, is_static, protected_memory};
use prometheus::proto::MetricFamily;

use super::family::Families;
use super::number;
use crate::handle::KubeletHandle;
use crate::server::health::CHECKS;
use crate::stats::Summary;

/// Returns the node's name, its pod counts, and the usage of its volumes and logs.
pub(super) fn state(kubelet: &KubeletHandle, summary: &Summary) -> Vec<MetricFamily> {
    let mut families = Families::default();
    let name = ("kubelet_node_name", "Name of the Node; always 1");
    families.add(name, &[("node", &kubelet.node_name())], Some(1.0), None);

    let version = match kubelet.settings().cgroup_version {
        CgroupVersion::V1 => 1.0,
        CgroupVersion::V2 => 2.0,
    };
    families.add(
        ("kubelet_cgroup_version", "Version of cgroups: 1 or 2"),
        &[],
        Some(version),
        None,
    );
    for (metric, views) in [
        (
            ("kubelet_desired_pods", "Number of pods on the node"),
            kubelet.pod_cache.all(),
        ),
        (
            ("kubelet_active_pods", "Number of pods that are not in a terminal phase"),
            kubelet.pod_cache.active(),
        ),
    ] {
        for (label, wanted) in [("", false), ("true", true)] {
            let count = views.iter().filter(|view| is_static(&view.pod) == wanted).count();
            families.add(metric, &[("static", label)], Some(count as f64), None);
        }
    }
    let settings = kubelet.settings();
    if settings.features.enabled(Feature::MemoryQoS) {
        let active = kubelet.pod_cache.active();
        let protected = protected_memory(active.iter().map(|view| &*view.allocated), &settings);
        #[rustfmt::skip]
        let samples = [
            ("kubelet_memory_qos_node_memory_min_bytes", "Sum of the Guaranteed pods' memory.min", protected.min_bytes),
            ("kubelet_memory_qos_node_memory_low_bytes", "Sum of the Burstable pods' memory.low", protected.low_bytes),
        ];
        for (name, help, bytes) in samples {
            families.add((name, help), &[], Some(bytes as f64), None);
        }
    }
    for pod in &summary.pods {
        for container in &pod.containers {
            let metric = (
                "kubelet_container_log_filesystem_used_bytes",
                "Size of the container's logs in bytes",
            );
            let labels = [
                ("container", container.name.as_str()),
                ("namespace", pod.pod_ref.namespace.as_str()),
                ("pod", pod.pod_ref.name.as_str()),
                ("uid", pod.pod_ref.uid.as_str()),
            ];
            let used = container.logs.as_ref().and_then(|logs| logs.used_bytes);
            families.add(metric, &labels, number(used), None);
        }
    }

    for ((signer, state), count) in kubelet.volumes.certificate_states() {
        let metric = (
            "kubelet_podcertificate_states",
            "Number of podCertificate volume sources, by signer and state",
        );
        families.add(
            metric,
            &[("signer_name", &signer), ("state", state)],
            Some(count as f64),
            None,
        );
    }

    // Several pods may mount one claim.
    let mut seen = BTreeSet::new();
    for volume in summary.pods.iter().flat_map(|pod| &pod.volumes) {
        let Some(claim) = volume
            .pvc_ref
            .as_ref()
            .filter(|claim| seen.insert((&claim.namespace, &claim.name)))
        else {
            continue;
        };
        let (labels, fs) = (
            [("namespace", &*claim.namespace), ("persistentvolumeclaim", &claim.name)],
            &volume.fs,
        );
        #[rustfmt::skip]
        let samples = [
            ("kubelet_volume_stats_capacity_bytes", "Capacity of the volume", fs.capacity_bytes),
            ("kubelet_volume_stats_available_bytes", "Free bytes in the volume", fs.available_bytes),
            ("kubelet_volume_stats_used_bytes", "Used bytes in the volume", fs.used_bytes),
            ("kubelet_volume_stats_inodes", "Inodes of the volume", fs.inodes),
            ("kubelet_volume_stats_inodes_free", "Free inodes in the volume", fs.inodes_free),
            ("kubelet_volume_stats_inodes_used", "Used inodes in the volume", fs.inodes_used),
        ];
        for (name, help, value) in samples {
            families.add((name, help), &labels, number(value), None);
        }
    }

    let (mut desired, mut actual) = (0, 0);
    for view in kubelet.pods() {
        let phase = view.pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if !matches!(phase, Some("Succeeded" | "Failed")) {
            let volumes = view
                .pod
                .spec
                .iter()
                .flat_map(|spec| spec.volumes.iter().flatten())
                .count();
            // A sandbox is created once all volumes are mounted.
            (desired, actual) = (
                desired + volumes,
                actual + if view.sandbox.is_some() { volumes } else { 0 },
            );
        }
    }
    for (state, count) in [("actual_state_of_world", actual), ("desired_state_of_world", desired)] {
        let volumes = (
            "volume_manager_total_volumes",
            "Number of desired and mounted pod volumes",
        );
        families.add(volumes, &[("state", state)], Some(count as f64), None);
    }
    families.complete()
}

/// Returns the result of each check of `/healthz`.
pub(super) fn health_checks(kubelet: &KubeletHandle) -> Vec<MetricFamily> {
    let mut families = Families::default();
    for name in CHECKS {
        let is_healthy = name != "syncloop" || kubelet.health().is_ok();
        let metric = ("kubernetes_healthcheck", "1 if the health check passes");
        families.add(
            metric,
            &[("name", name), ("type", "healthz")],
            Some(u8::from(is_healthy).into()),
            None,
        );
    }
    families.complete()
}

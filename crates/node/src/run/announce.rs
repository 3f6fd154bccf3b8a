//! Host information that a member announces through gossip: capacity, kernel, OS, labels and taints.

use engenho_host::machine_info::{architecture, capacity, os_image, read_trimmed};
use engenho_host::runtime::Runtime;
use engenho_member::announce::{KubeletReport, NodeAnnouncement};
use engenho_settings::config::RunConfig;

use crate::container;

/// Collects the host information. The addresses are left empty.
pub fn find(config: &RunConfig) -> NodeAnnouncement {
    let uname = rustix::system::uname();
    let disk_bytes =
        rustix::fs::statvfs(&config.data_dir).map_or(0, |stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    let (cpu_milli, memory_bytes) = capacity(container::is_main_process());
    NodeAnnouncement {
        content: Vec::new(),
        image_platform: None,
        image_inventory: None,
        findings: None,
        notifier: None,
        etcd: None,
        settings: None,
        pod_key: None,
        default_pod_key: None,
        encryption_obstacle: None,
        ports: None,
        kubernetes: None,
        ips: Vec::new(),
        hosts: Vec::new(),
        hostname: uname.nodename().to_string_lossy().to_lowercase(),
        labels: [
            config.labels.clone(),
            engenho_pods::runtime_classes::labels(&config.runtime),
        ]
        .concat(),
        taints: config
            .taints
            .iter()
            .map(|taint| (taint.key.clone(), taint.value.clone(), taint.effect.clone()))
            .collect(),
        cpu_milli,
        memory_bytes,
        disk_bytes,
        pods_max: config.kubelet.pods_max,
        kernel: uname.release().to_string_lossy().into_owned(),
        os_image: os_image(),
        machine_id: read_trimmed("/etc/machine-id"),
        boot_id: container::boot_id(),
        architecture: architecture().to_owned(),
        no_self_upgrade: config.no_self_upgrade || !engenho_upgrade::is_replaceable(),
        agent: (config.runtime != Runtime::None).then(|| KubeletReport {
            not_ready: Some("the kubelet is starting".to_owned()),
            starting: true,
            ..KubeletReport::default()
        }),
        traffic: Some(config.traffic.report()),
    }
}

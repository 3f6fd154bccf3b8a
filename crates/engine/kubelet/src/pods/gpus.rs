//! Limits a container to the NVIDIA GPUs that are allocated to it.
//!
//! NVIDIA's runtime and the embedded handler `nvidia` give a container the GPUs that its environment, its image's
//! environment or its mounts name. The scheduler and quotas would not see such use.
//! The embedded runtime's default handler does the same only for the containers that the kubelet [marks](give).

use engenho_apimachinery::pod_grants::{GIVE_GPUS, VISIBLE_DEVICES, names_gpus};
use engenho_cri::v1;

/// The embedded runtime's handler that gives GPUs.
pub(super) const HANDLER: &str = "nvidia";
/// The name of the directory in which a mount requests a GPU.
const MOUNTS: &str = "nvidia-container-devices";

/// Returns whether the container's environment names GPUs.
pub(super) fn are_named(config: &v1::ContainerConfig) -> bool {
    let mut own = config.envs.iter().filter(|pair| pair.key == VISIBLE_DEVICES);
    own.any(|pair| names_gpus(&String::from_utf8_lossy(&pair.value)))
}

/// Returns whether the variables of a container's device plugins name GPUs.
pub(super) fn are_allocated(variables: &[(String, String)]) -> bool {
    variables
        .iter()
        .any(|(name, list)| name == VISIBLE_DEVICES && names_gpus(list))
}

/// Has the embedded runtime's default handler give the container the GPUs that it names.
pub(super) fn give(config: &mut v1::ContainerConfig) {
    config.annotations.insert(GIVE_GPUS.to_owned(), String::new());
}

/// Replaces a container's requests for GPUs with those of its device plugins, which are `variables` and `mounts`. CDI
/// devices come only from device plugins and DRA drivers, and stay.
pub(super) fn confine(config: &mut v1::ContainerConfig, variables: &[(String, String)], mounts: &[v1::Mount]) {
    let allocated = variables.iter().filter(|(name, _)| name == VISIBLE_DEVICES);
    let allocated = Vec::from_iter(allocated.map(|(_, list)| list.as_str()).filter(|list| names_gpus(list)));
    // This value asks for the driver without a GPU.
    let is_none = |pair: &v1::KeyValue| pair.key == VISIBLE_DEVICES && pair.value[..] == *b"none";
    let list = match allocated.last().copied() {
        Some(list) => list,
        None if config.envs.iter().any(is_none) => "none",
        // Without the variable, the image's would count.
        None => "void",
    };
    config.envs.retain(|pair| pair.key != VISIBLE_DEVICES);
    config.envs.push(v1::KeyValue {
        key: VISIBLE_DEVICES.to_owned(),
        value: list.to_owned().into(),
    });
    config.mounts.retain(|mount| {
        let is_same =
            |other: &v1::Mount| other.host_path == mount.host_path && other.container_path == mount.container_path;
        !mount.container_path.contains(MOUNTS) || mounts.iter().any(is_same)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORY: &str = "/var/run/nvidia-container-devices";

    #[test]
    fn container_names_only_its_allocation() {
        let mount = |path: &str| v1::Mount {
            host_path: "/dev/null".to_owned(),
            container_path: path.to_owned(),
            ..v1::Mount::default()
        };
        let allocated_mounts = [mount(&format!("{DIRECTORY}/GPU-a"))];
        for (own, allocated, expected) in [
            (None, None, "void"),
            (Some("all"), None, "void"),
            (Some(""), None, "void"),
            (Some("none"), None, "none"),
            (Some("GPU-a,GPU-b"), Some("GPU-a"), "GPU-a"),
            (Some("all"), Some("void"), "void"),
            (Some("all"), Some(DIRECTORY), DIRECTORY),
            (Some(DIRECTORY), None, "void"),
        ] {
            let pair = |value: &str| v1::KeyValue {
                key: VISIBLE_DEVICES.to_owned(),
                value: value.to_owned().into(),
            };
            let kept = [mount("/data"), allocated_mounts[0].clone()];
            let mut config = v1::ContainerConfig {
                envs: Vec::from_iter(own.map(pair)),
                mounts: [&kept[..], &[mount("/var/run//nvidia-container-devices/all")]].concat(),
                ..v1::ContainerConfig::default()
            };
            let variables = Vec::from_iter(allocated.map(|list| (VISIBLE_DEVICES.to_owned(), list.to_owned())));
            confine(&mut config, &variables, &allocated_mounts);
            assert_eq!(config.envs, [pair(expected)], "{own:?}");
            assert_eq!(config.mounts, kept);
        }
    }
}

//! The runtime handler `nvidia`: the default handler, plus the CDI devices that `NVIDIA_VISIBLE_DEVICES` names. The
//! kubelet limits that variable to the container's allocation, and marks the containers of the default handler that
//! get these devices too.

use std::path::PathBuf;

use engenho_apimachinery::pod_grants::{GIVE_GPUS, VISIBLE_DEVICES as VARIABLE};
use engenho_cri::v1;

/// The name of the handler and of its RuntimeClass.
pub const HANDLER: &str = "nvidia";
/// The value of [`VARIABLE`] with the device plugin's strategy `volume-mounts`: a directory with a mount for each GPU.
const MOUNTS: &str = "/var/run/nvidia-container-devices";
const CDI_PREFIX: &str = "nvidia.com/gpu=";

/// Returns whether the NVIDIA Container Toolkit is on the `PATH`, or where its packages or the GPU Operator put it.
pub fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/bin", "/usr/local/nvidia/toolkit"].map(PathBuf::from))
        .any(|folder| folder.join("nvidia-ctk").is_file() || folder.join("nvidia-container-runtime").is_file())
}

/// Returns whether a container gets the GPUs that it names. A device plugin's DaemonSet also runs on hosts without any.
pub(crate) fn gives_gpus(handler: &str, config: &v1::ContainerConfig) -> bool {
    handler == HANDLER || config.annotations.contains_key(GIVE_GPUS) && is_installed()
}

/// Adds the GPUs that the container's environment, or else its image's, names.
pub(crate) fn request_devices(config: &mut v1::ContainerConfig, image_env: &[String]) {
    // CUDA images ask for all GPUs, which must not widen an allocation.
    if config
        .cdi_devices
        .iter()
        .any(|device| device.name.contains("nvidia.com/"))
    {
        return;
    }
    let own = config.envs.iter().rfind(|pair| pair.key == VARIABLE);
    let mut of_image = image_env
        .iter()
        .filter_map(|pair| pair.strip_prefix(VARIABLE)?.strip_prefix('='));
    let list = match own {
        Some(pair) => String::from_utf8_lossy(&pair.value),
        None => of_image.next_back().unwrap_or_default().into(),
    };
    let list = match list == MOUNTS {
        true => mounted_names(&config.mounts).into(),
        false => list,
    };
    let names = list
        .split(',')
        .map(str::trim)
        .filter(|name| !matches!(*name, "" | "void" | "none"));
    config.cdi_devices.extend(names.map(|name| v1::CdiDevice {
        name: format!("{CDI_PREFIX}{}", name.strip_prefix(CDI_PREFIX).unwrap_or(name)),
    }));
}

fn mounted_names(mounts: &[v1::Mount]) -> String {
    let markers = mounts.iter().filter(|mount| mount.host_path == "/dev/null");
    let names = markers.filter_map(|mount| mount.container_path.strip_prefix(MOUNTS)?.strip_prefix('/'));
    Vec::from_iter(names.filter(|name| !name.contains('/'))).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_selects_only_gpus_and_widens_no_allocation() {
        for (own, allocated, expected) in [
            (None, None, "nvidia.com/gpu=all"),
            (
                Some("GPU-a, nvidia.com/gpu=1"),
                None,
                "nvidia.com/gpu=GPU-a nvidia.com/gpu=1",
            ),
            (Some("void"), None, ""),
            (Some(MOUNTS), None, "nvidia.com/gpu=GPU-m"),
            (Some(""), None, ""),
            (Some("example.com/disk=a"), None, "nvidia.com/gpu=example.com/disk=a"),
            (None, Some("k8s.gpu.nvidia.com/claim=a"), "k8s.gpu.nvidia.com/claim=a"),
        ] {
            let mut config = v1::ContainerConfig::default();
            for (host_path, name) in [("/dev/null", "GPU-m"), ("/volume", "all"), ("/dev/null", "imex/0")] {
                config.mounts.push(v1::Mount {
                    host_path: host_path.to_owned(),
                    container_path: format!("{MOUNTS}/{name}"),
                    ..v1::Mount::default()
                });
            }
            config.envs.extend(own.map(|value| v1::KeyValue {
                key: VARIABLE.into(),
                value: value.to_owned().into(),
            }));
            config
                .cdi_devices
                .extend(allocated.map(|name| v1::CdiDevice { name: name.into() }));
            request_devices(&mut config, &[format!("{VARIABLE}=all")]);
            let names = Vec::from_iter(config.cdi_devices.into_iter().map(|device| device.name));
            assert_eq!(names.join(" "), expected);
        }
    }
}

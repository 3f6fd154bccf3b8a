//! The warning about containers that get NVIDIA GPUs without an allocation.
//!
//! The runtime handler `nvidia` obeys `NVIDIA_VISIBLE_DEVICES`, which the device plugin and exporters rely on. The
//! scheduler and quotas do not see such use.

use engenho_cri::v1;

/// The runtime handler that obeys [`VARIABLE`].
pub(super) const HANDLER: &str = "nvidia";
const VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";

/// Returns a warning if a container of [`HANDLER`] can use GPUs that were not allocated to it. `granted` has the
/// variables from device plugins.
pub(super) fn unallocated(config: &v1::ContainerConfig, granted: &[(String, String)]) -> Option<String> {
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    let has_cdi_gpu = config.cdi_devices.iter().any(|it| it.name.contains("nvidia.com/"));
    // A privileged container has all devices anyway, and a CDI allocation overrides the variable.
    if security.is_some_and(|security| security.privileged) || has_cdi_gpu {
        return None;
    }
    let Some(own) = config.envs.iter().rfind(|pair| pair.key == VARIABLE) else {
        // The CRI does not show an image's environment.
        return Some(format!(
            "No GPU is allocated to the container, but it gets those that its image names in {VARIABLE}, which is all \
             of them for CUDA images. Request nvidia.com/gpu, or set {VARIABLE}=void"
        ));
    };
    let granted = granted.iter().filter(|(name, _)| name == VARIABLE);
    let allowed = granted.flat_map(|(_, list)| list.split(',')).map(str::trim);
    let allowed = Vec::from_iter(allowed.chain(["", "void", "none"]));
    let list = String::from_utf8_lossy(&own.value);
    // The value is not quoted, because it can come from a Secret.
    list.split(',').any(|name| !allowed.contains(&name.trim())).then(|| {
        format!(
            "{VARIABLE} gives the container GPUs that are not allocated to it and that other pods may be using. \
             Request nvidia.com/gpu, and remove the variable"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_gpus_beyond_the_allocation_are_reported() {
        for (own, granted, cdi, is_reported) in [
            (None, None, None, true),
            (Some("all"), None, None, true),
            (Some("GPU-a,GPU-b"), Some("GPU-a"), None, true),
            (Some("GPU-b"), Some("GPU-a,GPU-b"), None, false),
            (Some("void"), None, None, false),
            (Some("all"), None, Some("k8s.gpu.nvidia.com/claim=a"), false),
        ] {
            let mut config = v1::ContainerConfig::default();
            config.envs.extend(own.map(|value| v1::KeyValue {
                key: VARIABLE.into(),
                value: value.to_owned().into(),
            }));
            let cdi = cdi.map(|name| v1::CdiDevice { name: name.into() });
            config.cdi_devices.extend(cdi);
            let granted = Vec::from_iter(granted.map(|list| (VARIABLE.to_owned(), list.to_owned())));
            assert_eq!(unallocated(&config, &granted).is_some(), is_reported, "{own:?}");
        }
    }
}

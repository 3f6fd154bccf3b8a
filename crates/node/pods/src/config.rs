//! Settings of the pod network.

use std::path::PathBuf;

use crate::EncryptionSetting;

/// Settings of the pod network, the Service proxy and DNS.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Configuration directory of external CNI plugins; `None` and `chained` select the built-in network.
    pub cni: Option<PathBuf>,
    /// Use direct routes instead of the VXLAN overlay for members on the same link.
    pub direct_routes: bool,
    /// The value of `--pod-encryption` at the start. [`crate::KubeletSlot::set_encryption`] has the current one.
    pub encryption: EncryptionSetting,
    /// MTU of pod interfaces; `None` detects it.
    pub mtu: Option<u32>,
    /// Disables the built-in Service proxy.
    pub without_proxy: bool,
    /// Disables the built-in NetworkPolicy enforcement.
    pub without_policies: bool,
    /// Disables the built-in cluster DNS.
    pub without_dns: bool,
}

impl NetworkConfig {
    /// Returns whether CNI plugins replace the built-in pod network.
    pub fn is_external(&self) -> bool {
        self.cni.as_ref().is_some_and(|cni| cni.is_absolute())
    }
}

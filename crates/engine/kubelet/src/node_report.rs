//! The fields of the Node status that the kubelet reports.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerImage, NodeFeatures, NodeRuntimeHandler};

use crate::devices::DeviceCount;

/// The fields of the Node's `status` that the kubelet determines.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeStatusReport {
    /// Message of a false `Ready` condition; `None` if the node is ready.
    pub not_ready: Option<String>,
    /// Conditions `MemoryPressure`, `DiskPressure`, `PIDPressure`.
    pub pressure: Pressure,
    /// `nodeInfo.containerRuntimeVersion`, such as `containerd://1.7.2`.
    pub runtime_version: String,
    /// `nodeInfo.runningInUserNamespace`; `None` if the Kubernetes version or its gates lack the field.
    pub in_user_namespace: Option<bool>,
    /// `images`.
    pub images: Vec<ContainerImage>,
    /// `volumesInUse`. Call [`KubeletHandle::reported_in_use`](crate::KubeletHandle::reported_in_use) after writing it.
    pub volumes_in_use: Vec<String>,
    /// `runtimeHandlers`.
    pub runtime_handlers: Vec<NodeRuntimeHandler>,
    /// `features`.
    pub features: Option<NodeFeatures>,
    /// Device plugin resources for `capacity` and `allocatable`, by resource name. Removed resources are reported as 0.
    pub devices: BTreeMap<String, DeviceCount>,
    /// True if the default runtime handler supports recursive read-only mounts.
    pub(crate) recursive_read_only: bool,
}

impl NodeStatusReport {
    /// Returns the report before the first runtime status check.
    pub(crate) fn initial() -> Self {
        Self {
            not_ready: Some("container runtime status check may not have completed yet".to_owned()),
            ..Self::default()
        }
    }
}

/// The pressure conditions of the Node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    /// `MemoryPressure`.
    pub memory: bool,
    /// `DiskPressure`.
    pub disk: bool,
    /// `PIDPressure`.
    pub pids: bool,
}

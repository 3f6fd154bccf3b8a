//! The Namespace annotations that allow pods more on their node, and the pods that need them. The kubelet enforces them,
//! and the leader writes them for an upgraded or imported cluster.

use serde_json::Value;

use crate::json::{items, text};

/// The annotation of kube-system that says whether the leader has written the grants.
pub const STATE: &str = "engenho.io/grants";
/// The value of [`STATE`] once the grants are written.
pub const RECORDED: &str = "recorded";
/// The value of [`STATE`] that makes the leader write them. A missing annotation means the same.
pub const PENDING: &str = "pending";

/// With the value `true`, containers get the GPUs that [`VISIBLE_DEVICES`] names, without an allocation.
pub const GPU_SHARING: &str = "engenho.io/allow-gpu-sharing";
/// With the value `true`, containers start although their `seLinuxOptions` cannot be applied.
pub const NO_SELINUX_LABELS: &str = "engenho.io/allow-no-selinux-labels";
/// With the value `true`, a pod's own [CDI annotations](is_cdi_annotation) reach the runtime.
pub const CDI_ANNOTATIONS: &str = "engenho.io/allow-cdi-annotations";
/// Repositories, separated by commas, whose private images pods may use without credentials. `*` is all of them.
pub const IMAGES: &str = "engenho.io/allow-images";

/// The variable with which NVIDIA's runtime selects a container's GPUs.
pub const VISIBLE_DEVICES: &str = "NVIDIA_VISIBLE_DEVICES";
/// The CRI container annotation with which the kubelet has the embedded runtime's default handler obey that variable.
pub const GIVE_GPUS: &str = "engenho.io/give-gpus";

/// The host directories of device plugins, of the pod resources API and of Node Feature Discovery.
const MANAGEMENT_DIRECTORIES: [&str; 3] = ["device-plugins", "pod-resources", "features.d"];
/// The SELinux types that confine nothing.
const UNCONFINED_TYPES: [&str; 2] = ["spc_t", "unconfined_t"];

/// Returns whether a value of [`VISIBLE_DEVICES`] names any GPU.
pub fn names_gpus(list: &str) -> bool {
    list.split(',').any(|name| !matches!(name.trim(), "" | "void" | "none"))
}

/// Returns whether runtimes take an annotation for a request of CDI devices.
pub fn is_cdi_annotation(key: &str) -> bool {
    key.starts_with("cdi.k8s.io/") || key.contains(".cdi.k8s.io/")
}

/// Returns whether a container of a pod spec may see all GPUs without a grant: a privileged one, a device plugin, an
/// exporter or a labeller. Pod Security `baseline` admits none of them.
pub fn manages_devices(spec: &Value, container: &Value) -> bool {
    container["securityContext"]["privileged"] == true || is_device_agent(spec, container)
}

/// Returns whether a container of a pod spec mounts a host directory of device plugins, exporters or labellers.
pub fn is_device_agent(spec: &Value, container: &Value) -> bool {
    let is_mounted = |volume: &&Value| {
        let mut mounts = items(&container["volumeMounts"]).iter();
        mounts.any(|mount| mount["name"] == volume["name"])
    };
    let mounted = items(&spec["volumes"]).iter().filter(is_mounted);
    let mut directories = mounted.flat_map(|volume| text(&volume["hostPath"]["path"]).split('/'));
    directories.any(|name| MANAGEMENT_DIRECTORIES.contains(&name))
}

/// Returns whether a container of a pod spec asks for an SELinux label that would confine it.
pub fn needs_selinux_label(spec: &Value, container: &Value) -> bool {
    let own = &container["securityContext"];
    let options = match &own["seLinuxOptions"] {
        Value::Null => &spec["securityContext"]["seLinuxOptions"],
        options => options,
    };
    let is_set = ["user", "role", "type", "level"].map(|field| !text(&options[field]).is_empty());
    is_set.contains(&true) && own["privileged"] != true && !UNCONFINED_TYPES.contains(&text(&options["type"]))
}

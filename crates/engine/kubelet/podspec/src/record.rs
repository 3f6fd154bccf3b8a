//! CRI labels and annotations on sandboxes and containers. A restarted kubelet uses them to identify running containers
//! and to terminate them correctly. The keys are upstream's, because other tools read them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerPort, LifecycleHandler, Pod};

use crate::pods;

/// Label with the name of a pod, on its sandboxes and containers.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label with the namespace of a pod.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Label with the UID of a pod, usable in CRI list filters.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
/// Label with the name of a container.
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";

const HASH: &str = "io.kubernetes.container.hash";
const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
const MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";
const DELETION_GRACE: &str = "io.kubernetes.pod.deletionGracePeriod";
const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

/// Returns the hash that decides whether a running container still matches its spec. Only the name and image count: the
/// only other mutable field is `resources`, which does not require a restart.
///
/// The hash is the 64-bit FNV-1a of the name, a zero byte and the image. It is stored on the container, so it must be
/// identical in all versions of engenho: a different algorithm would restart every container on a node.
pub fn container_hash(container: &Container) -> u64 {
    let image = container.image.as_deref().unwrap_or_default();
    let bytes = container.name.bytes().chain([0]).chain(image.bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns a sandbox's labels: the pod's own plus its name, namespace and UID.
pub(crate) fn sandbox_labels(pod: &Pod) -> BTreeMap<String, String> {
    let mut labels = pod.metadata.labels.clone().unwrap_or_default();
    labels.extend(identity(pod));
    labels
}

fn identity(pod: &Pod) -> [(String, String); 3] {
    [
        (POD_NAME.to_owned(), pods::name(pod).to_owned()),
        (POD_NAMESPACE.to_owned(), pods::namespace(pod).to_owned()),
        (POD_UID.to_owned(), pods::uid(pod).to_owned()),
    ]
}

pub(crate) fn container_labels(pod: &Pod, container: &Container) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from(identity(pod));
    labels.insert(CONTAINER_NAME.to_owned(), container.name.clone());
    labels
}

pub(crate) fn container_annotations(pod: &Pod, container: &Container, restarts: u32) -> BTreeMap<String, String> {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let mut all = BTreeMap::new();
    let mut set = |key: &str, value: String| {
        all.insert(key.to_owned(), value);
    };
    set(HASH, format!("{:x}", container_hash(container)));
    set(RESTART_COUNT, restarts.to_string());
    set(MESSAGE_PATH, text(&container.termination_message_path));
    set(MESSAGE_POLICY, text(&container.termination_message_policy));
    if let Some(seconds) = pod.metadata.deletion_grace_period_seconds {
        set(DELETION_GRACE, seconds.to_string());
    }
    if let Some(seconds) = pods::spec(pod).termination_grace_period_seconds {
        set(GRACE, seconds.to_string());
    }
    let handler = container
        .lifecycle
        .as_ref()
        .and_then(|lifecycle| lifecycle.pre_stop.as_ref());
    // Serialising an API object cannot fail.
    if let Some(handler) = handler.and_then(|handler| serde_json::to_string(handler).ok()) {
        set(PRE_STOP, handler);
    }
    let ports = container.ports.as_ref().filter(|ports| !ports.is_empty());
    if let Some(ports) = ports.and_then(|ports| serde_json::to_string(ports).ok()) {
        set(PORTS, ports);
    }
    all
}

/// Kubelet metadata recovered from a container's CRI labels and annotations. Missing or unparsable values are empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ContainerRecord {
    /// Name of the pod.
    pub pod_name: String,
    /// Namespace of the pod.
    pub pod_namespace: String,
    /// UID of the pod.
    pub pod_uid: String,
    /// Name of the container.
    pub name: String,
    /// See [`container_hash`].
    pub hash: u64,
    /// Restart count at the time this instance was created.
    pub restart_count: u32,
    /// Path of the termination message file in the container.
    pub termination_message_path: String,
    /// True if `terminationMessagePolicy` is `FallbackToLogsOnError`.
    pub logs_on_error: bool,
    /// The pod's `terminationGracePeriodSeconds`.
    pub grace_seconds: Option<i64>,
    /// The pod's `deletionGracePeriodSeconds`.
    pub deletion_grace_seconds: Option<i64>,
    /// The preStop hook.
    pub pre_stop: Option<LifecycleHandler>,
    /// The container's ports, which the hook may refer to by name.
    pub ports: Vec<ContainerPort>,
}

impl ContainerRecord {
    /// Parses the labels and annotations of a CRI `Container` or `ContainerStatus`.
    pub fn read(labels: &BTreeMap<String, String>, annotations: &BTreeMap<String, String>) -> Self {
        let label = |key: &str| labels.get(key).cloned().unwrap_or_default();
        let text = |key: &str| annotations.get(key).map(String::as_str).unwrap_or_default();
        let seconds = |key: &str| text(key).parse().ok();
        Self {
            pod_name: label(POD_NAME),
            pod_namespace: label(POD_NAMESPACE),
            pod_uid: label(POD_UID),
            name: label(CONTAINER_NAME),
            hash: u64::from_str_radix(text(HASH), 16).unwrap_or(0),
            restart_count: text(RESTART_COUNT).parse().unwrap_or(0),
            termination_message_path: text(MESSAGE_PATH).to_owned(),
            logs_on_error: text(MESSAGE_POLICY) == "FallbackToLogsOnError",
            grace_seconds: seconds(GRACE),
            deletion_grace_seconds: seconds(DELETION_GRACE),
            pre_stop: serde_json::from_str(text(PRE_STOP)).ok(),
            ports: serde_json::from_str(text(PORTS)).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_record_round_trips_through_labels() {
        let container = json!({"name": "web", "image": "nginx:1", "terminationMessagePath": "/dev/termination-log",
            "terminationMessagePolicy": "FallbackToLogsOnError", "ports": [{"containerPort": 80, "name": "http"}],
            "lifecycle": {"preStop": {"httpGet": {"port": "http"}}}});
        let container: Container = serde_json::from_value(container).unwrap();
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u", "deletionGracePeriodSeconds": 5});
        let pod = json!({"metadata": metadata, "spec": {"containers": [], "terminationGracePeriodSeconds": 30}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let annotations = container_annotations(&pod, &container, 3);
        assert_eq!(
            annotations["io.kubernetes.container.ports"],
            r#"[{"containerPort":80,"name":"http"}]"#
        );
        let record = ContainerRecord::read(&container_labels(&pod, &container), &annotations);
        assert_eq!(
            record,
            ContainerRecord {
                pod_name: "p".to_owned(),
                pod_namespace: "ns".to_owned(),
                pod_uid: "u".to_owned(),
                name: "web".to_owned(),
                hash: container_hash(&container),
                restart_count: 3,
                termination_message_path: "/dev/termination-log".to_owned(),
                logs_on_error: true,
                grace_seconds: Some(30),
                deletion_grace_seconds: Some(5),
                pre_stop: container.lifecycle.clone().unwrap().pre_stop,
                ports: container.ports.clone().unwrap(),
            }
        );
        assert_eq!(
            ContainerRecord::read(&BTreeMap::new(), &BTreeMap::new()),
            ContainerRecord::default()
        );
    }

    #[test]
    fn container_hash_is_stable() {
        let container = |image: &str| Container {
            name: "web".to_owned(),
            image: Some(image.to_owned()),
            ..Container::default()
        };
        // Pinned value: changing it restarts every container on every upgraded node.
        assert_eq!(container_hash(&container("nginx:1")), 0x1b02_ace9_941c_fe44);
        assert_ne!(
            container_hash(&container("nginx:1")),
            container_hash(&container("nginx:2"))
        );
    }
}

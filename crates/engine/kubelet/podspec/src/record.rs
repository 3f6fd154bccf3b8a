//! What a runtime keeps of pods and containers for the agent: labels and annotations, so that a restarted agent knows
//! what runs and how it is to end. The names are upstream's; other tools read them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerPort, LifecycleHandler, Pod};

use crate::pods;

/// Label with the name of a pod, on its sandboxes and containers.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label with the namespace of a pod.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Label with the uid of a pod. Runtimes can be asked for what has it.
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

/// Says whether a running container is still the one that the pod asks for. Only its name and image count: nothing else
/// of a container can change but resources, which are not a reason to restart it.
///
/// It is the 64-bit FNV-1a of the name, a zero byte and the image. Containers keep it for as long as they live, so it
/// must be the same in all versions of engenho: another way to compute it would restart every container of a node.
pub fn container_hash(container: &Container) -> u64 {
    let image = container.image.as_deref().unwrap_or_default();
    let bytes = container.name.bytes().chain([0]).chain(image.bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The labels of a pod's sandbox: its own, and how to find it.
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
    // Objects that came as JSON can be written as JSON.
    if let Some(handler) = handler.and_then(|handler| serde_json::to_string(handler).ok()) {
        set(PRE_STOP, handler);
    }
    let ports = container.ports.as_ref().filter(|ports| !ports.is_empty());
    if let Some(ports) = ports.and_then(|ports| serde_json::to_string(ports).ok()) {
        set(PORTS, ports);
    }
    all
}

/// What a runtime tells of a container besides its state. What it does not know or cannot be read is empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ContainerRecord {
    /// Name of the pod.
    pub pod_name: String,
    /// Namespace of the pod.
    pub pod_namespace: String,
    /// Uid of the pod.
    pub pod_uid: String,
    /// Name of the container.
    pub name: String,
    /// See [`container_hash`].
    pub hash: u64,
    /// How often the container had been restarted when this one was made.
    pub restart_count: u32,
    /// Where in the container its last words are.
    pub termination_message_path: String,
    /// Whether the end of the log stands in for missing last words after a failure.
    pub logs_on_error: bool,
    /// Seconds that the pod has to end, by its specification.
    pub grace_seconds: Option<i64>,
    /// Seconds that it has because it was deleted with them.
    pub deletion_grace_seconds: Option<i64>,
    /// What is done before the container is told to end.
    pub pre_stop: Option<LifecycleHandler>,
    /// Its ports, which the handler can name.
    pub ports: Vec<ContainerPort>,
}

impl ContainerRecord {
    /// Reads the labels and annotations of a container. They fit both `Container` and `ContainerStatus` of a runtime.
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
    fn a_container_can_be_read_back() {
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
    fn the_hash_never_changes() {
        let container = |image: &str| Container {
            name: "web".to_owned(),
            image: Some(image.to_owned()),
            ..Container::default()
        };
        // Computed once; a change here restarts all containers of all nodes that are upgraded.
        assert_eq!(container_hash(&container("nginx:1")), 0x1b02_ace9_941c_fe44);
        assert_ne!(
            container_hash(&container("nginx:1")),
            container_hash(&container("nginx:2"))
        );
    }
}

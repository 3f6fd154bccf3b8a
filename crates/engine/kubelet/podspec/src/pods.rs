//! What is asked of a Pod again and again.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};

/// The annotation that says where a pod comes from: `api`, or a file or address that the agent reads.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// Marks the image that the API has of a static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Pods of this priority and above keep the system going.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The specification; an empty one if there is none.
pub(crate) fn spec(pod: &Pod) -> &PodSpec {
    static NONE: LazyLock<PodSpec> = LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&NONE)
}

pub(crate) fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub(crate) fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub(crate) fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

fn annotation<'p>(pod: &'p Pod, key: &str) -> Option<&'p str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// The pod in messages: `name_namespace(uid)`.
pub(crate) fn described(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

/// Whether the agent read the pod from a file or an address of its own, not from the API.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, CONFIG_SOURCE).is_some_and(|source| source != "api")
}

/// Whether the node needs the pod so much that others make room for it.
pub fn is_critical(pod: &Pod) -> bool {
    let priority = spec(pod).priority;
    is_static(pod)
        || annotation(pod, MIRROR).is_some()
        || priority.is_some_and(|priority| priority >= CRITICAL_PRIORITY)
}

/// Whether the pod must be the last to end when memory runs out.
pub(crate) fn is_node_critical(pod: &Pod) -> bool {
    is_critical(pod) && spec(pod).priority_class_name.as_deref() == Some("system-node-critical")
}

/// Whether the pod has no network of its own.
pub(crate) fn has_host_network(pod: &Pod) -> bool {
    spec(pod).host_network == Some(true)
}

/// Whether an init container runs on beside the others.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// The init containers that run on beside the others.
pub(crate) fn sidecars(pod: &Pod) -> impl Iterator<Item = &Container> {
    let first = spec(pod).init_containers.iter().flatten();
    first.filter(|container| is_sidecar(container))
}

/// An ephemeral container as the container it is but for its target.
pub fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let one = ephemeral.clone();
    Container {
        args: one.args,
        command: one.command,
        env: one.env,
        env_from: one.env_from,
        image: one.image,
        image_pull_policy: one.image_pull_policy,
        lifecycle: one.lifecycle,
        liveness_probe: one.liveness_probe,
        name: one.name,
        ports: one.ports,
        readiness_probe: one.readiness_probe,
        resize_policy: one.resize_policy,
        resources: one.resources,
        restart_policy: one.restart_policy,
        restart_policy_rules: one.restart_policy_rules,
        security_context: one.security_context,
        startup_probe: one.startup_probe,
        stdin: one.stdin,
        stdin_once: one.stdin_once,
        termination_message_path: one.termination_message_path,
        termination_message_policy: one.termination_message_policy,
        tty: one.tty,
        volume_devices: one.volume_devices,
        volume_mounts: one.volume_mounts,
        working_dir: one.working_dir,
    }
}

//! Accessors and predicates on Pods: static, critical, sidecar and ephemeral containers.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};

/// Annotation with a pod's source: `api`, or the file or URL source of a static pod.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// Annotation that marks a mirror pod.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Pods at or above this priority are critical.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Returns the pod's spec, or an empty one if it has none.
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

/// Formats a pod for messages: `name_namespace(uid)`.
pub(crate) fn described(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

/// Returns whether the pod is a static pod, read from a file or URL instead of the API server.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, CONFIG_SOURCE).is_some_and(|source| source != "api")
}

/// Returns whether the pod is critical, and so may preempt other pods at admission.
pub fn is_critical(pod: &Pod) -> bool {
    let priority = spec(pod).priority;
    is_static(pod)
        || annotation(pod, MIRROR).is_some()
        || priority.is_some_and(|priority| priority >= CRITICAL_PRIORITY)
}

/// Returns whether the pod is `system-node-critical`, and so must be the last to be OOM-killed.
pub(crate) fn is_node_critical(pod: &Pod) -> bool {
    is_critical(pod) && spec(pod).priority_class_name.as_deref() == Some("system-node-critical")
}

/// Returns whether the pod uses the host network.
pub(crate) fn has_host_network(pod: &Pod) -> bool {
    spec(pod).host_network == Some(true)
}

/// Returns whether an init container is a sidecar (`restartPolicy: Always`).
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns the init containers, then the regular containers.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    spec(pod).init_containers.iter().flatten().chain(&spec(pod).containers)
}

/// Returns the pod's sidecar containers.
pub(crate) fn sidecars(pod: &Pod) -> impl Iterator<Item = &Container> {
    let first = spec(pod).init_containers.iter().flatten();
    first.filter(|container| is_sidecar(container))
}

/// Converts an ephemeral container to a `Container`, dropping its target.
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

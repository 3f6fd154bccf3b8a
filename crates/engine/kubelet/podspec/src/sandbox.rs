//! CRI `PodSandboxConfig` generation, and the decision to reuse or recreate a sandbox.

use std::collections::BTreeSet;

use engenho_apimachinery::pod_grants::is_cdi_annotation;
use engenho_cri::v1::security_profile::ProfileType;
use engenho_cri::v1::{
    Int64Value, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode, PodSandboxConfig,
    PodSandboxMetadata, PodSandboxState, PodSandboxStatus, PortMapping, Protocol,
};
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::cgroups::pod_cgroup;
use crate::context::{PodContext, WarningEvent};
use crate::dns::pod_dns;
use crate::error::SpecError;
use crate::hostname::PodHostname;
use crate::linux::{overhead_resources, sandbox_resources};
use crate::{pods, profiles, record, security};

/// A generated sandbox config with its warnings.
#[derive(Debug, Clone, PartialEq)]
pub struct Sandbox {
    /// Passed to the runtime when creating the sandbox and each of its containers.
    pub config: PodSandboxConfig,
    /// Warnings about DNS settings that were omitted or replaced.
    pub notices: Vec<WarningEvent>,
}

/// Builds a pod's sandbox config. `attempt` is the number of earlier sandboxes: see [`next_sandbox`]. The caller must
/// create the log directory before calling the runtime.
///
/// # Errors
/// The pod spec is invalid.
pub fn sandbox_config(context: &PodContext<'_>, attempt: u32) -> Result<Sandbox, SpecError> {
    let pod = context.pod;
    let spec = pods::spec(pod);
    let (dns_config, notices) = pod_dns(context);
    let hostname = match pods::has_host_network(pod) {
        true => String::new(),
        false => PodHostname::new(context)?.for_kernel(spec.set_hostname_as_fqdn)?,
    };
    let mut annotations = pod.metadata.annotations.clone().unwrap_or_default();
    // A runtime may pass them on to the containers, which would then get devices without an allocation.
    annotations.retain(|key, _| context.passes_cdi_annotations || !is_cdi_annotation(key));
    let config = PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: pods::name(pod).to_owned(),
            uid: pods::uid(pod).to_owned(),
            namespace: pods::namespace(pod).to_owned(),
            attempt,
        }),
        hostname,
        log_directory: log_directory(context),
        dns_config: Some(dns_config),
        port_mappings: spec.containers.iter().flat_map(port_mappings).collect(),
        labels: record::sandbox_labels(pod),
        annotations,
        linux: Some(linux(context)?),
        windows: None,
    };
    Ok(Sandbox { config, notices })
}

/// Returns the pod's log directory: `NAMESPACE_NAME_UID` under the log root.
pub fn log_directory(context: &PodContext<'_>) -> String {
    let pod = context.pod;
    let name = format!("{}_{}_{}", pods::namespace(pod), pods::name(pod), pods::uid(pod));
    context.node.log_root.join(name).to_string_lossy().into_owned()
}

fn linux(context: &PodContext<'_>) -> Result<LinuxPodSandboxConfig, SpecError> {
    let pod = context.pod;
    let spec = pods::spec(pod);
    let shared = spec.security_context.clone().unwrap_or_default();
    let id = |id: Option<i64>| id.map(|value| Int64Value { value });
    let init = spec.init_containers.iter().flatten();
    let mut all = spec.containers.iter().chain(init);
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    let mut rights = ephemeral.map(|container| container.security_context.as_ref());
    let is_privileged = all.any(|container| {
        let own = container.security_context.as_ref();
        own.is_some_and(|own| own.privileged == Some(true))
    }) || rights.any(|own| own.is_some_and(|own| own.privileged == Some(true)));
    let sysctls = shared.sysctls.into_iter().flatten();
    Ok(LinuxPodSandboxConfig {
        cgroup_parent: pod_cgroup(pod, context.node),
        security_context: Some(LinuxSandboxSecurityContext {
            namespace_options: Some(context.namespaces()?),
            selinux_options: shared.se_linux_options.as_ref().map(security::selinux),
            run_as_user: id(shared.run_as_user),
            run_as_group: id(shared.run_as_group),
            supplemental_groups: security::groups(context, true),
            supplemental_groups_policy: security::groups_policy(pod)?,
            privileged: is_privileged,
            // The pause process needs nothing beyond the default profile.
            seccomp: Some(profiles::profile(ProfileType::RuntimeDefault, String::new())),
            ..LinuxSandboxSecurityContext::default()
        }),
        sysctls: sysctls.map(|sysctl| (sysctl.name, sysctl.value)).collect(),
        overhead: Some(overhead_resources(pod, context.node)),
        resources: Some(sandbox_resources(pod, context.node)),
    })
}

/// Returns a container's port mappings, deduplicated by name or address.
fn port_mappings(container: &Container) -> Vec<PortMapping> {
    let mut seen = BTreeSet::new();
    let mut mappings = Vec::new();
    for port in container.ports.iter().flatten() {
        let host_ip = port.host_ip.clone().unwrap_or_default();
        let host_port = port.host_port.unwrap_or(0);
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let key = match port.name.as_deref() {
            None | Some("") => format!("{protocol}-{host_ip}:{}:{host_port}", port.container_port),
            Some(name) => name.to_owned(),
        };
        if !seen.insert(key) {
            continue;
        }
        let protocol = match protocol {
            "UDP" => Protocol::Udp,
            "SCTP" => Protocol::Sctp,
            _ => Protocol::Tcp,
        };
        mappings.push(PortMapping {
            protocol: protocol as i32,
            container_port: port.container_port,
            host_port,
            host_ip,
        });
    }
    mappings
}

/// Decision to reuse a pod's sandbox or create a new one.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum NextSandbox<'a> {
    /// The sandbox is ready and can be reused.
    Keep(&'a PodSandboxStatus),
    /// Create a sandbox with this attempt number, after stopping everything in the old ones.
    Make(u32),
}

/// Decides whether a pod needs a new sandbox, given its existing ones, newest first.
pub fn next_sandbox<'a>(pod: &Pod, newest_first: &'a [PodSandboxStatus]) -> NextSandbox<'a> {
    let Some(newest) = newest_first.first() else {
        return NextSandbox::Make(0);
    };
    let is_ready = |sandbox: &PodSandboxStatus| sandbox.state == PodSandboxState::SandboxReady as i32;
    let on_host = pods::has_host_network(pod);
    let network = match on_host {
        true => NamespaceMode::Node,
        false => NamespaceMode::Pod,
    };
    let linux = newest.linux.as_ref().and_then(|linux| linux.namespaces.as_ref());
    let options = linux.and_then(|namespaces| namespaces.options.as_ref());
    let has_network = options.map_or(0, |options| options.network) == network as i32;
    let has_address = newest.network.as_ref().is_none_or(|network| !network.ip.is_empty());
    let ready = newest_first.iter().filter(|sandbox| is_ready(sandbox)).count();
    if ready == 1 && is_ready(newest) && has_network && (on_host || has_address) {
        return NextSandbox::Keep(newest);
    }
    let attempt = newest.metadata.as_ref().map_or(0, |metadata| metadata.attempt);
    NextSandbox::Make(attempt.saturating_add(1))
}

#[cfg(test)]
#[path = "sandbox_tests.rs"]
mod tests;

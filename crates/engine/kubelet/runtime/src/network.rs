//! The `PodNetwork` trait: the runtime's interface to pod networking (the role of CNI).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use async_trait::async_trait;

/// Sets up and tears down the network namespaces of pods. Never called for host-network pods.
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Connects a sandbox and returns its IPs, primary first. Must be idempotent, also after a partial attach.
    async fn attach(&self, sandbox: &SandboxNetwork) -> Result<Vec<IpAddr>, NetworkError>;

    /// Disconnects a sandbox and releases its IPs. Must be idempotent, and must succeed if the sandbox was never
    /// attached or its network namespace is gone.
    async fn detach(&self, sandbox: &SandboxNetwork) -> Result<(), NetworkError>;

    /// Returns `Ok` if pods can be attached now, or else the reason why not.
    fn ready(&self) -> Result<(), String>;
}

/// Network configuration of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxNetwork {
    /// Sandbox ID: 64 hexadecimal digits.
    pub id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
    /// Path of the network namespace file, for `setns`.
    pub netns: PathBuf,
    /// Host port mappings.
    pub port_mappings: Vec<PortMapping>,
    /// Pod annotations, which may request bandwidth limits.
    pub annotations: BTreeMap<String, String>,
}

/// A `hostPort` mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port in the pod.
    pub container_port: u16,
    /// Port on the host; never 0.
    pub host_port: u16,
    /// Host IP to bind; `None` means all addresses.
    pub host_ip: Option<IpAddr>,
}

/// Transport protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// Failure to attach or detach a sandbox. The message appears in the pod's Events.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NetworkError(pub String);

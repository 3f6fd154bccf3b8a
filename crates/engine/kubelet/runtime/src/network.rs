//! What connects pods to the network, as this runtime sees it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use async_trait::async_trait;

/// Connects the network namespaces of pods. Pods on the host's network never come here.
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Connects a sandbox and gives its addresses, the first being the one that the pod is known by. May be called
    /// again for a sandbox that is connected already, or half.
    async fn attach(&self, sandbox: &SandboxNetwork) -> Result<Vec<IpAddr>, NetworkError>;

    /// Takes a sandbox off the network and gives its addresses back. May be called again, for a sandbox that never
    /// was connected, and when the network namespace is gone.
    async fn detach(&self, sandbox: &SandboxNetwork) -> Result<(), NetworkError>;

    /// Whether pods can be connected now; if not, why.
    fn ready(&self) -> Result<(), String>;
}

/// A sandbox, as far as its network is concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxNetwork {
    /// Id of the sandbox: 64 hexadecimal digits.
    pub id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
    /// The network namespace, as a file that `setns` takes.
    pub netns: PathBuf,
    /// Ports of the host that lead to the pod.
    pub port_mappings: Vec<PortMapping>,
    /// Annotations of the pod: some ask for bandwidth limits.
    pub annotations: BTreeMap<String, String>,
}

/// A port of the host that leads to a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    /// What is carried.
    pub protocol: Protocol,
    /// Port in the pod.
    pub container_port: u16,
    /// Port on the host; never 0.
    pub host_port: u16,
    /// Address of the host that it is opened on; `None` is all of them.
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

/// Why a sandbox could not be connected or taken off. The message reaches users in events of the pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NetworkError(pub String);

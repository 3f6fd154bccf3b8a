//! What a member tells the others of its machine through gossip; Node objects are made from it.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// This member's own addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Own {
    /// Addresses others use for the mesh, best first.
    pub mesh: Vec<SocketAddr>,
    /// Addresses of this machine for Node objects and certificates, best first.
    pub ips: Vec<IpAddr>,
    /// Further names and addresses for its certificate.
    pub hosts: Vec<String>,
    /// Host part of its API URL.
    pub api_host: IpAddr,
}

/// The layer above's part of a member's announcement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Extra {
    /// Addresses of the machine.
    pub ips: Vec<IpAddr>,
    /// Host names it was told to advertise.
    pub hosts: Vec<String>,
    /// Host name.
    pub hostname: String,
    /// Node labels.
    pub labels: Vec<(String, String)>,
    /// Node taints: key, value, effect.
    pub taints: Vec<(String, String, String)>,
    /// Processors, in thousandths.
    pub cpu_milli: u64,
    /// Memory, bytes.
    pub memory_bytes: u64,
    /// Space of the data directory's file system, bytes.
    pub disk_bytes: u64,
    /// Most pods at the same time.
    pub pods_max: u32,
    /// Kernel release.
    pub kernel: String,
    /// Name of the operating system's release.
    pub os_image: String,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// Kernel's id of this boot.
    pub boot_id: String,
    /// Architecture in Go's words.
    pub architecture: String,
    /// The agent that runs its pods; `None` if it runs none.
    pub agent: Option<AgentReport>,
    /// Where it shares images.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub content: Vec<SocketAddr>,
    /// URL of its service as etcd, if that is on the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// Whether `engenho upgrade` leaves its binary alone.
    pub no_self_upgrade: bool,
    /// Digests of the settings that all members should share, unless they have their default. Older releases tell none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<std::collections::BTreeMap<String, String>>,
    /// Its WireGuard key, if `--pod-encryption` is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_key: Option<PodKey>,
}

/// A key for the pod network, bound to a member's key. All fields are hexadecimal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodKey {
    /// An Ed25519 public key. WireGuard uses its X25519 form.
    pub key: String,
    /// The member's signature of both keys.
    pub signature: String,
    /// This key's signature of both keys: the proof of possession.
    pub proof: String,
}

/// How a member's node agent is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentReport {
    /// Why it can run no pods now; `None` if it can.
    pub not_ready: Option<String>,
    /// Memory is short.
    pub memory_pressure: bool,
    /// Space or inodes of a disk are short.
    pub disk_pressure: bool,
    /// Process ids are short.
    pub pid_pressure: bool,
    /// Version of the pod runtime, `containerd://1.7.2`.
    pub runtime: String,
    /// Port of its HTTPS server; 0 if it has none.
    pub port: u16,
    /// The largest images in the member's store: full names, and bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<(String, u64)>,
}

impl Extra {
    /// What a member has said; nothing if that cannot be read.
    pub fn of(announcement: &revoada::Announcement) -> Self {
        serde_json::from_str(&announcement.extra).unwrap_or_default()
    }
}

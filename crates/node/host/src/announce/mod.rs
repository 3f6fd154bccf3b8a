//! Machine information that a member announces through gossip. The leader builds Node objects from it.

pub mod ports;

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// This member's own addresses and host names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnAddresses {
    /// Addresses at which peers reach the mesh, in order of preference.
    pub mesh: Vec<SocketAddr>,
    /// IP addresses for the Node object and the serving certificate, in order of preference.
    pub ips: Vec<IpAddr>,
    /// Additional subject alternative names (SANs) of the serving certificate.
    pub hosts: Vec<String>,
    /// Host part of this member's API URL.
    pub api_host: IpAddr,
}

/// The Kubernetes part of a member's gossip announcement, carried as JSON in `Announcement::extra`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeAnnouncement {
    /// IP addresses of the machine.
    pub ips: Vec<IpAddr>,
    /// Host names from `--advertise` and `--tls-san`.
    pub hosts: Vec<String>,
    /// Host name.
    pub hostname: String,
    /// Node labels.
    pub labels: Vec<(String, String)>,
    /// Node taints: key, value, effect.
    pub taints: Vec<(String, String, String)>,
    /// CPU capacity, in millicores.
    pub cpu_milli: u64,
    /// Memory capacity, in bytes.
    pub memory_bytes: u64,
    /// Size of the data directory's file system, in bytes.
    pub disk_bytes: u64,
    /// Maximum number of pods.
    pub pods_max: u32,
    /// Kernel release.
    pub kernel: String,
    /// Name of the operating system release, for `nodeInfo.osImage`.
    pub os_image: String,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// The kernel's boot ID.
    pub boot_id: String,
    /// CPU architecture as Go names it, such as `amd64`.
    pub architecture: String,
    /// Status of the kubelet; `None` if the member runs no pods.
    pub agent: Option<KubeletReport>,
    /// Addresses for peer-to-peer image sharing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub content: Vec<SocketAddr>,
    /// Platform of the image store, such as `linux/amd64`, once the member keeps second copies of imported images.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_platform: Option<String>,
    /// Hash of the member's inventory of imported images, unless that is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_inventory: Option<String>,
    /// URL of the etcd API, if the member serves it over TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// True if `engenho upgrade` must not replace this member's binary.
    pub no_self_upgrade: bool,
    /// Digests of the non-default settings that should be equal on all members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<std::collections::BTreeMap<String, String>>,
    /// WireGuard key, if `--pod-encryption` is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_key: Option<PodKey>,
    /// WireGuard key, if `--pod-encryption` is not set. It is used from format level 7 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_pod_key: Option<PodKey>,
    /// The reason that the member's pod traffic would break at that level, with the ways out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_obstacle: Option<String>,
    /// The member's part in serving traffic from outside.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<TrafficReport>,
    /// The ports in use on a host that runs pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<crate::announce::ports::PortReport>,
    /// The member's Kubernetes versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesReport>,
    /// Digest of the member's own findings that need a person, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub findings: Option<String>,
    /// Present while the member has the setting `notify` or `heartbeat`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notifier: Option<NotifierReport>,
}

/// A member's rank in the choice of the one that sends notifications.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NotifierReport {
    /// Unix time since which the member has had the settings.
    pub since_ms: u64,
    /// Number of its deliveries in a row that have failed.
    pub failures: u32,
}

/// A member's Kubernetes versions, as minor version numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesReport {
    /// The versions that its binary serves.
    pub supported: Vec<u32>,
    /// The version of its API server, or the cluster's if it has none.
    pub running: u32,
}

/// A member's abilities and settings for gateways and virtual IPs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficReport {
    /// True if the member serves Gateways and Ingresses.
    pub gateway: bool,
    /// The CIDRs of the links on which the member can announce an address. Empty if it cannot.
    pub networks: Vec<String>,
    /// The value of `--lb-pool`.
    pub pool: Option<String>,
    /// The value of `--api-vip`.
    pub api_vip: Option<IpAddr>,
    /// The virtual IP at which the member can serve the API with a valid certificate.
    pub serves_api_at: Option<IpAddr>,
    /// The API's virtual IP, once this member of a restored or recovered cluster has taken it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_api_at: Option<IpAddr>,
    /// The gateway sockets that the member failed to open, with the reason.
    pub socket_errors: Vec<(String, String)>,
    /// Set if the member runs pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contracts: Option<ContractReport>,
}

/// A node's part in enforcing the contracts of applications.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContractReport {
    /// True if it enforces NetworkPolicies.
    pub policies: bool,
    /// True with `--pod-encryption on`. Only 0.4.0 and earlier read it.
    pub encrypted: bool,
    /// The reason that it cannot proxy HTTP contracts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A key for pod traffic encryption, bound to a member's key. All fields are hexadecimal.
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

/// Status of a member's kubelet, from which the leader derives the Node conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubeletReport {
    /// The reason why the Node is not ready; `None` if it is ready.
    pub not_ready: Option<String>,
    /// True from the start of the kubelet until it is ready for the first time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starting: bool,
    /// The `MemoryPressure` condition.
    pub memory_pressure: bool,
    /// The `DiskPressure` condition: low disk space or inodes.
    pub disk_pressure: bool,
    /// The `PIDPressure` condition.
    pub pid_pressure: bool,
    /// Container runtime version, such as `containerd://1.7.2`.
    pub runtime: String,
    /// Port of the kubelet's HTTPS server; 0 if it is not listening.
    pub port: u16,
    /// Full names and sizes in bytes of the largest images in the member's store.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<(String, u64)>,
    /// The Kubernetes minor version that the kubelet runs. `None` before it has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<u32>,
    /// The static pods that refer to API objects, if there are any. They may have no mirror pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub static_pod_references: Option<StaticPodReferences>,
}

impl KubeletReport {
    /// The reason of a Node that shuts down, as upstream words it.
    pub const SHUTTING_DOWN: &str = "node is shutting down";

    /// Returns whether the Node is not ready because it shuts down. The kubelet may list further reasons.
    pub fn is_shutting_down(&self) -> bool {
        (self.not_ready.as_ref()).is_some_and(|reason| reason.contains(Self::SHUTTING_DOWN))
    }
}

/// A member's static pods that refer to API objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StaticPodReferences {
    /// Namespace, name and first referenced resource of each pod.
    pub pods: Vec<(String, String, String)>,
    /// Number of further pods.
    pub omitted: usize,
}

impl StaticPodReferences {
    /// Maximum size of the listed texts. Peers ignore an announcement that is too large.
    const BYTES_MAX: usize = 512;

    /// Lists as many pods as fit, and counts the rest. Returns `None` if there are none.
    pub fn new(mut pods: Vec<(String, String, String)>) -> Option<Self> {
        let (count, mut bytes) = (pods.len(), 0);
        pods.retain(|(namespace, name, resource)| {
            bytes += namespace.len() + name.len() + resource.len();
            bytes <= Self::BYTES_MAX
        });
        let omitted = count - pods.len();
        (count > 0).then_some(Self { pods, omitted })
    }
}

impl NodeAnnouncement {
    /// Returns the WireGuard key, if the member encrypts pod traffic at this format level.
    pub fn pod_key_at(&self, level: u32) -> Option<&PodKey> {
        let by_default = self
            .default_pod_key
            .as_ref()
            .filter(|_| revoada_core::format::has_custody(level));
        self.pod_key.as_ref().or(by_default)
    }

    /// Decodes the Kubernetes part of an announcement. Returns the default if it is missing or malformed.
    pub fn of(announcement: &revoada::Announcement) -> Self {
        serde_json::from_str(&announcement.extra).unwrap_or_default()
    }
}

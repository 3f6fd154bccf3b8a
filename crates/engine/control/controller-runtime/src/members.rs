//! Cluster membership as input to the controllers: the data from which Node objects are built.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use revoada_core::health::Verdicts;
use revoada_core::{Class, MemberId, Role};
use tokio::sync::watch;

/// The leader's view of the cluster's members.
pub trait Members: Send + Sync + 'static {
    /// Returns a counter that increases whenever the result of [`Members::nodes`] may have changed. Implementations
    /// must update the data before the counter.
    fn watch(&self) -> watch::Receiver<u64>;

    /// Returns all admitted members. Membership, names and roles come from the replicated state; liveness and reports
    /// come from gossip. An empty list means that membership is not known yet, and controllers then do nothing.
    fn nodes(&self) -> Vec<MemberInfo>;

    /// Returns the ports that are in use on the addresses of the members that run pods. A change increases the counter
    /// of [`Members::watch`].
    fn used_ports(&self) -> Vec<UsedPort> {
        Vec::new()
    }

    /// Returns the cluster's format level. A change need not increase the counter of [`Members::watch`].
    fn format_level(&self) -> u32 {
        u32::MAX
    }

    /// Returns whether the releases of all control members support a format level. It is false only if a live member's
    /// does not, and `None` if a silent member's may not. A change need not increase the counter of [`Members::watch`].
    fn control_members_support(&self, _level: u32) -> Option<bool> {
        Some(true)
    }

    /// Returns whether the cluster was created below format level 5, as by engenho 0.2.0 and earlier. Upgrades and
    /// restores do not change the result.
    fn has_legacy_defaults(&self) -> bool {
        false
    }

    /// Returns the health of the members. A change increases the counter of [`Members::watch`].
    fn health(&self) -> ClusterHealth {
        ClusterHealth::default()
    }
}

/// The health of all members. The default finds no fault.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The verdicts of the health model.
    pub verdicts: Arc<Verdicts>,
    /// The members without a heartbeat, also during their grace period. Their verdicts are unknown.
    pub silent: BTreeSet<MemberId>,
    /// The silent members whose hosts have stopped answering too, or that run but are cut off. The others may only be
    /// restarting.
    pub dead_machines: BTreeSet<MemberId>,
}

/// A port that is in use on a Node's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedPort {
    /// Name of the Node.
    pub node: String,
    /// Port number.
    pub port: u16,
    /// `TCP` or `UDP`.
    pub protocol: &'static str,
    /// The program that listens there.
    pub user: PortUser,
}

/// The user of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortUser {
    /// The member itself: its mesh, API, kubelet, overlay and so on.
    Member,
    /// Another process of the host.
    Host,
    /// The built-in gateway.
    Gateway,
}

/// One admitted member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// Name of its Node object: a DNS subdomain, unique in the cluster.
    pub name: String,
    /// Member ID.
    pub member_id: MemberId,
    /// Current role.
    pub role: Role,
    /// Class. A witness has no Node, even while it does not vote.
    pub class: Class,
    /// Liveness according to gossip. A new leader must report `true` until it has evidence, because `false` is written
    /// to the Node immediately.
    pub is_alive: bool,
    /// Time of the last liveness change in Unix milliseconds; 0 if unknown.
    pub liveness_since_unix_ms: u64,
    /// The node's pod CIDR, such as `10.244.3.0/24`; `None` leaves the Node's value unchanged.
    pub pod_cidr: Option<String>,
    /// The member's latest report; `None` if none was received, which leaves the Node's values unchanged.
    pub report: Option<NodeReport>,
}

/// A member's report about itself and its host. Lists must have a stable order, because reordering counts as a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Addresses at which other members reach this member.
    pub internal_addresses: Vec<IpAddr>,
    /// Address of the member's API server; `None` for a witness.
    pub api: Option<SocketAddr>,
    /// Hostname. Several members may share one.
    pub hostname: String,
    /// Failure domain.
    pub zone: Option<String>,
    /// Node labels from the member's configuration. They override values that users set on the Node.
    pub labels: Vec<(String, String)>,
    /// Taints from the member's configuration. They override values that users set on the Node.
    pub taints: Vec<NodeTaint>,
    /// Resource capacity of the host.
    pub capacity: Capacity,
    /// Host and operating system information.
    pub machine: Machine,
    /// Component versions.
    pub versions: NodeVersions,
    /// Health of the kubelet; `None` if the member runs no pods.
    pub agent: Option<KubeletHealth>,
}

/// Health of a node's kubelet: the source of the `Ready` and pressure conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeletHealth {
    /// Reason that the kubelet cannot run pods; `None` if it is ready.
    pub not_ready: Option<String>,
    /// True from the start of the kubelet until it is ready for the first time.
    pub is_starting: bool,
    /// The `MemoryPressure` condition.
    pub memory_pressure: bool,
    /// The `DiskPressure` condition: low disk space or inodes.
    pub disk_pressure: bool,
    /// The `PIDPressure` condition.
    pub pid_pressure: bool,
    /// Port of the kubelet's HTTPS server; 0 if there is none.
    pub port: u16,
    /// The largest images in the member's image store, as full name and size in bytes.
    pub images: Vec<(String, u64)>,
}

/// A taint, identified by its key and effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeTaint {
    /// Key.
    pub key: String,
    /// Value, may be empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

/// Resource capacity of a host. Zero means unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    /// CPU in millicores.
    pub cpu_milli: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Maximum number of pods.
    pub pods: u64,
    /// Ephemeral storage (images, logs and emptyDir volumes) in bytes.
    pub ephemeral_bytes: u64,
}

/// Host information for `status.nodeInfo`. An empty string means unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// `linux`.
    pub os: String,
    /// Architecture as in `GOARCH`: `amd64`, `arm64`.
    pub arch: String,
    /// Kernel release.
    pub kernel: String,
    /// Name of the operating system's release.
    pub os_image: String,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// Hardware (SMBIOS) UUID.
    pub system_uuid: String,
    /// Boot ID.
    pub boot_id: String,
}

/// Component versions of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeVersions {
    /// Kubelet version, such as `v1.34.2+engenho.0.1.0`.
    pub kubelet: String,
    /// Container runtime version, such as `containerd://2.1.0`; `None` if the member runs no pods.
    pub runtime: Option<String>,
}

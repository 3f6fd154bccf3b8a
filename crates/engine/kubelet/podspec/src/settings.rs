//! Node settings that affect pod configuration.

use std::net::IpAddr;
use std::path::PathBuf;

use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1;
use engenho_features::Features;

use crate::memory::MemoryPolicy;

/// The host's cgroup version. Hybrid mode, with all controllers in v1, counts as `V1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CgroupVersion {
    /// One hierarchy per controller.
    V1,
    /// The unified hierarchy.
    #[default]
    V2,
}

/// Node-level inputs to pod configuration. The defaults are upstream's; `name`, `addresses`, `capacity`, `allocatable`
/// and `cluster_dns` have none.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeSettings {
    /// Name of the Node object.
    pub name: String,
    /// Node IPs, at most one per family, primary family first.
    pub addresses: Vec<IpAddr>,
    /// The Node's `status.capacity`.
    pub capacity: Amounts,
    /// The Node's `status.allocatable`: see [`allocatable`](crate::allocatable()).
    pub allocatable: Amounts,
    /// System and kubelet reservations, which are excluded from the `kubepods` cgroup's limits.
    pub reserved: Amounts,
    /// The host's cgroup version.
    pub cgroup_version: CgroupVersion,
    /// The runtime's cgroup driver, which determines how pod cgroups are named.
    pub cgroup_driver: v1::CgroupDriver,
    /// Parent cgroup of `kubepods`, such as `/engenho`; empty for the root.
    pub cgroup_root: String,
    /// Maximum number of processes and threads per pod.
    pub pod_pids_max: Option<i64>,
    /// True if the administrator chose that limit, so that no pod may start without it.
    pub requires_pids_max: bool,
    /// CFS period of CPU limits in microseconds; `None` for 100 ms.
    pub cpu_period_us: Option<i64>,
    /// True if the kernel supports cgroup swap limits.
    pub limits_swap: bool,
    /// Size of the host's swap space in bytes.
    pub swap_bytes: i64,
    /// Size of a memory page in bytes.
    pub page_bytes: i64,
    /// Swap, throttling and protection of the pods' memory.
    pub memory: MemoryPolicy,
    /// Huge page sizes that the kernel supports, in bytes.
    pub huge_page_sizes: Vec<u64>,
    /// Cluster DNS domain, without a trailing dot.
    pub cluster_domain: String,
    /// Cluster DNS server IPs.
    pub cluster_dns: Vec<IpAddr>,
    /// The host's resolv.conf: see [`parse_resolv_conf`](crate::parse_resolv_conf). If `None`, pods that use the host's
    /// DNS config query their own loopback address.
    pub host_dns: Option<v1::DnsConfig>,
    /// Parent of the pods' log directories.
    pub log_root: PathBuf,
    /// Directory that a seccomp `localhostProfile` is relative to.
    pub seccomp_root: PathBuf,
    /// True if containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// True if AppArmor is enabled on the host.
    pub apparmor: bool,
    /// True if the host enforces SELinux labels.
    pub selinux: bool,
    /// Unsafe sysctls that pods may set, as names or patterns ending in `*`.
    pub allowed_sysctls: Vec<String>,
    /// Major and minor version of the kernel.
    pub kernel: (u32, u32),
    /// Container paths to mask in addition to the defaults, such as a CPU's `thermal_throttle`.
    pub masked_paths: Vec<String>,
    /// The cluster's Kubernetes version and feature gates.
    pub features: Features,
}

impl NodeSettings {
    /// Returns the default settings for a Kubernetes version and its feature gates.
    pub fn new(features: Features) -> Self {
        Self {
            name: String::new(),
            addresses: Vec::new(),
            capacity: Amounts::new(),
            allocatable: Amounts::new(),
            reserved: Amounts::new(),
            cgroup_version: CgroupVersion::V2,
            cgroup_driver: v1::CgroupDriver::Cgroupfs,
            cgroup_root: String::new(),
            pod_pids_max: None,
            requires_pids_max: false,
            cpu_period_us: None,
            limits_swap: false,
            swap_bytes: 0,
            page_bytes: 4_096,
            memory: MemoryPolicy::default(),
            huge_page_sizes: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            cluster_dns: Vec::new(),
            host_dns: Some(v1::DnsConfig::default()),
            log_root: PathBuf::from("/var/log/pods"),
            seccomp_root: PathBuf::from("/var/lib/kubelet/seccomp"),
            seccomp_default: false,
            apparmor: false,
            selinux: false,
            allowed_sysctls: Vec::new(),
            kernel: (5, 4),
            masked_paths: Vec::new(),
            features,
        }
    }

    /// Returns the node's memory capacity in bytes.
    pub(crate) fn memory_bytes(&self) -> i64 {
        self.capacity.get("memory").map_or(0, |memory| memory.value())
    }

    /// Returns the first address of each IP family, primary family first, as pod statuses and the downward API list
    /// them.
    pub fn sorted(&self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let prefers_v6 = self.addresses.first().is_some_and(IpAddr::is_ipv6);
        let of = |v6: bool| addresses.iter().find(|address| address.is_ipv6() == v6).copied();
        of(prefers_v6).into_iter().chain(of(!prefers_v6)).collect()
    }
}

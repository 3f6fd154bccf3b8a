//! The node, as far as the pods on it depend on it.

use std::net::IpAddr;
use std::path::PathBuf;

use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1;

/// Which interface of control groups the kernel offers. A hybrid, whose controllers are all in the first, is `V1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CgroupVersion {
    /// One hierarchy a controller.
    V1,
    /// The unified hierarchy.
    #[default]
    V2,
}

/// What the configuration of pods depends on besides the pods themselves. The defaults are the kubelet's; `name`,
/// `addresses`, `capacity`, `allocatable` and `cluster_dns` have none.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeSettings {
    /// Name of the Node object.
    pub name: String,
    /// Addresses of the node, at most one of each family, that of the preferred family first.
    pub addresses: Vec<IpAddr>,
    /// What the machine has, as in the Node's status.
    pub capacity: Amounts,
    /// What pods may ask for, as in the Node's status: see [`allocatable`](crate::allocatable()).
    pub allocatable: Amounts,
    /// What is kept for the system and the agent, and so is no part of the limits of all pods together.
    pub reserved: Amounts,
    /// The kernel's interface of control groups.
    pub cgroup_version: CgroupVersion,
    /// Who keeps the control groups of the runtime; those of pods have to be named as it wants them.
    pub cgroup_driver: v1::CgroupDriver,
    /// The group below which `kubepods` is, such as `/engenho`; empty for the root.
    pub cgroup_root: String,
    /// Most processes and threads of one pod.
    pub pod_pids_max: Option<i64>,
    /// Whether the kernel can limit the swap space of a group.
    pub limits_swap: bool,
    /// Sizes of huge pages that the kernel knows, in bytes.
    pub huge_page_sizes: Vec<u64>,
    /// Domain of Services, without a dot at its end.
    pub cluster_domain: String,
    /// Where the cluster's names are resolved.
    pub cluster_dns: Vec<IpAddr>,
    /// What the machine's own resolv.conf says: see [`parse_resolv_conf`](crate::parse_resolv_conf). Without it, pods
    /// that resolve as the machine does ask a server on their own loopback interface.
    pub host_dns: Option<v1::DnsConfig>,
    /// Directory of the pods' log directories.
    pub log_root: PathBuf,
    /// Directory that `localhostProfile` of seccomp is relative to.
    pub seccomp_root: PathBuf,
    /// Whether a container without a seccomp profile gets the runtime's.
    pub seccomp_default: bool,
    /// Whether the kernel enforces AppArmor profiles.
    pub apparmor: bool,
    /// Whether the kernel enforces SELinux labels.
    pub selinux: bool,
    /// Sysctls, or patterns that end in `*`, that pods may set besides those that are safe.
    pub allowed_sysctls: Vec<String>,
    /// Major and minor version of the kernel.
    pub kernel: (u32, u32),
    /// Paths in containers that are hidden besides the usual ones, such as a processor's `thermal_throttle`.
    pub masked_paths: Vec<String>,
}

impl Default for NodeSettings {
    fn default() -> Self {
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
            limits_swap: false,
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
        }
    }
}

impl NodeSettings {
    /// Bytes of memory of the machine.
    pub(crate) fn memory_bytes(&self) -> i64 {
        self.capacity.get("memory").map_or(0, |memory| memory.value())
    }

    /// The first address of each family, that of the node's preferred family first, as statuses and variables have them.
    pub fn sorted(&self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let prefers_v6 = self.addresses.first().is_some_and(IpAddr::is_ipv6);
        let of = |v6: bool| addresses.iter().find(|address| address.is_ipv6() == v6).copied();
        of(prefers_v6).into_iter().chain(of(!prefers_v6)).collect()
    }
}

//! Detection of the kubelet's host-dependent settings: capacity, cgroup version, resolvers, huge pages and PID limit.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1::CgroupDriver;
use engenho_kubelet::Signal;
use engenho_member::settings::ClusterSettings;
use engenho_pki::first_service_address;
use engenho_podspec::{CgroupVersion, NodeSettings, allocatable, parse_resolv_conf};
use foundation::input;

use super::KubeletDeps;

/// The host's resolver configuration.
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The file with the upstream resolvers, on hosts that use systemd-resolved's stub.
const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// Offset from the first Service address. By convention, the cluster DNS has the tenth address of the Service CIDR.
const DNS_OFFSET: u32 = 9;
/// Name of the abstract socket that serves as a lock per network namespace.
const CLAIM: &[u8] = b"engenho-node";
/// Default PID limit of a pod, and the divisor that caps it to a fraction of the kernel's limit.
const POD_PIDS_MAX: i64 = 16_384;
const POD_PIDS_DIVISOR: i64 = 4;

/// Takes the lock that makes this member the only one that runs pods in its network namespace, because the bridge,
/// addresses and nftables rules need a single owner. Dropping the socket releases the lock.
pub(crate) fn claim() -> Result<UnixDatagram> {
    let name =
        SocketAddr::from_abstract_name(CLAIM).context("failed to lock this host's network namespace for pods")?;
    UnixDatagram::bind_addr(&name).map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => anyhow!(
            "another member runs pods on this machine: start this one with --runtime none, or in a network namespace of \
             its own"
        ),
        _ => anyhow!(error).context("failed to lock this host's network namespace for pods"),
    })
}

/// Returns the cluster DNS address.
pub(crate) fn dns_address(service_cidr: &str) -> Result<IpAddr> {
    Ok(match first_service_address(service_cidr)? {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().saturating_add(DNS_OFFSET)).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().saturating_add(DNS_OFFSET.into())).into(),
    })
}

fn read(path: impl AsRef<Path>) -> String {
    input::read_to_string(path, input::FILE_BYTES_MAX).unwrap_or_default()
}

fn whole(bytes: u64) -> Quantity {
    Quantity::whole(i64::try_from(bytes).unwrap_or(i64::MAX))
}

fn milli(amount: u64) -> Quantity {
    Quantity::parse(&format!("{amount}m")).unwrap_or(Quantity::ZERO)
}

/// Returns the kubelet's node settings.
pub(crate) fn settings(deps: &KubeletDeps, cluster: &ClusterSettings, dns_address: IpAddr) -> NodeSettings {
    let (extra, config) = (&deps.announcer.extra(), &deps.kubelet);
    let pages = huge_pages();
    let mut capacity = Amounts::from([
        ("cpu".to_owned(), milli(extra.cpu_milli)),
        ("memory".to_owned(), whole(extra.memory_bytes)),
        ("ephemeral-storage".to_owned(), whole(extra.disk_bytes)),
        ("pods".to_owned(), whole(config.pods_max.into())),
    ]);
    for (size, bytes) in &pages {
        capacity.insert(format!("hugepages-{}", page_name(*size)), whole(*bytes));
    }
    // The hard eviction thresholds, which are subtracted from the allocatable resources.
    let kept = |signal, capacity| whole(config.tuning.eviction.hard_threshold(signal, capacity));
    let kept = Amounts::from([
        ("memory".to_owned(), kept(Signal::MemoryAvailable, extra.memory_bytes)),
        (
            "ephemeral-storage".to_owned(),
            kept(Signal::NodefsAvailable, extra.disk_bytes),
        ),
    ]);
    let addresses = |v6: bool| extra.ips.iter().find(move |ip| ip.is_ipv6() == v6).copied();
    let is_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let system = rustix::system::sysinfo();
    NodeSettings {
        name: deps.name.clone(),
        // The cluster's primary IP family goes first.
        addresses: addresses(dns_address.is_ipv6())
            .into_iter()
            .chain(addresses(dns_address.is_ipv4()))
            .collect(),
        allocatable: allocatable(&capacity, &config.reserved, &kept),
        capacity,
        reserved: config.reserved.clone(),
        cgroup_version: if is_v2 { CgroupVersion::V2 } else { CgroupVersion::V1 },
        cgroup_driver: CgroupDriver::Cgroupfs,
        cgroup_root: deps.paths.cgroup.clone(),
        pod_pids_max: Some(config.pod_pids_max.unwrap_or_else(default_pod_pids_max)),
        requires_pids_max: config.pod_pids_max.is_some(),
        huge_page_sizes: pages.iter().map(|(size, _)| *size).collect(),
        limits_swap: is_v2 || Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists(),
        swap_bytes: whole(system.totalswap.saturating_mul(system.mem_unit.into())).value(),
        page_bytes: whole(rustix::param::page_size() as u64).value(),
        memory: config.tuning.memory,
        cluster_domain: cluster.domain.clone(),
        features: cluster.features,
        cluster_dns: vec![dns_address],
        host_dns: Some(host_dns()),
        log_root: deps.paths.logs.clone(),
        seccomp_default: config.seccomp_default,
        seccomp_root: deps.paths.kubelet.join("seccomp"),
        apparmor: read("/sys/module/apparmor/parameters/enabled").starts_with('Y'),
        selinux: Path::new("/sys/fs/selinux/enforce").exists(),
        allowed_sysctls: config.allowed_sysctls.clone(),
        kernel: kernel(&extra.kernel),
        masked_paths: thermal_counters(),
        // The kubelet sets it from its configuration, if the feature gate is on.
        cpu_period_us: None,
    }
}

/// Returns the paths of the CPU thermal throttle counters. They are masked because they leak the activity of other
/// containers.
fn thermal_counters() -> Vec<String> {
    let processors = std::fs::read_dir("/sys/devices/system/cpu")
        .into_iter()
        .flatten()
        .flatten();
    let all = processors.map(|processor| processor.path().join("thermal_throttle"));
    all.filter(|path| path.exists())
        .map(|path| path.display().to_string())
        .collect()
}

/// Returns the host's resolvers and search domains.
pub(crate) fn host_dns() -> engenho_cri::v1::DnsConfig {
    parse_resolv_conf(&resolvers())
}

/// Returns the host's `resolv.conf`, bypassing systemd-resolved's stub, because pods cannot reach a resolver on the
/// host's loopback.
fn resolvers() -> String {
    let text = read(RESOLV_CONF);
    let is_stub = text
        .lines()
        .any(|line| line.trim().starts_with("nameserver 127.0.0.53"));
    match read(RESOLVED_CONF) {
        real if is_stub && !real.is_empty() => real,
        _ => text,
    }
}

/// Returns the default PID limit of a pod, so that a fork bomb cannot exhaust the host's PIDs.
fn default_pod_pids_max() -> i64 {
    let most = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let most = most
        .iter()
        .filter_map(|path| read(path).trim().parse::<i64>().ok())
        .min();
    most.map_or(POD_PIDS_MAX, |most| (most / POD_PIDS_DIVISOR).clamp(1, POD_PIDS_MAX))
}

/// Returns each huge page size with the total bytes of that size.
pub fn huge_pages() -> Vec<(u64, u64)> {
    let sizes = std::fs::read_dir("/sys/kernel/mm/hugepages")
        .into_iter()
        .flatten()
        .flatten();
    let of = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let kib: u64 = name
            .to_str()?
            .strip_prefix("hugepages-")?
            .strip_suffix("kB")?
            .parse()
            .ok()?;
        let count: u64 = read(entry.path().join("nr_hugepages")).trim().parse().ok()?;
        Some((kib << 10, (kib << 10).saturating_mul(count)))
    };
    let mut pages: Vec<_> = sizes.filter_map(of).collect();
    pages.sort_unstable();
    pages
}

/// Formats a page size as in resource names: `2Mi`, `1Gi`.
fn page_name(bytes: u64) -> String {
    match bytes {
        bytes if bytes.is_multiple_of(1 << 30) => format!("{}Gi", bytes >> 30),
        bytes if bytes.is_multiple_of(1 << 20) => format!("{}Mi", bytes >> 20),
        bytes => format!("{}Ki", bytes >> 10),
    }
}

/// Parses the major and minor version from a kernel release such as `6.1.0-18-amd64`.
fn kernel(release: &str) -> (u32, u32) {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_address_is_the_tenth_service_address() {
        let of = |cidr: &str| dns_address(cidr).expect("an address").to_string();
        assert_eq!(of("10.96.0.0/12"), "10.96.0.10");
        assert_eq!(of("10.96.0.0/16,fd00::/112"), "10.96.0.10");
        assert_eq!(of("fd00::/112"), "fd00::a");
        assert!(dns_address("x").is_err());
    }

    #[test]
    fn kernel_version_and_page_names_are_derived() {
        assert_eq!(kernel("6.1.0-18-amd64"), (6, 1));
        assert_eq!(kernel(""), (0, 0));
        assert_eq!(
            [page_name(2 << 20), page_name(1 << 30), page_name(64 << 10)],
            ["2Mi", "1Gi", "64Ki"]
        );
    }
}

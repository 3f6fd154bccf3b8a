//! What pods depend on of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use engenho_engine::cri::v1::CgroupDriver;
use engenho_engine::kubelet::Signal;
use engenho_engine::pki::first_service_address;
use engenho_engine::podspec::{CgroupVersion, NodeSettings, allocatable, parse_resolv_conf};
use engenho_engine::quantity::Quantity;
use engenho_engine::quantity::amounts::Amounts;

use super::{CLUSTER_DOMAIN, KubeletDeps};

/// The machine's resolvers.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Where systemd-resolved keeps the real ones, when it has put itself there.
const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// The tenth address of the services' range is the DNS's by custom.
const DNS_OFFSET: u32 = 9;
/// Abstract name of the socket that one member of a network namespace has.
const CLAIM: &[u8] = b"engenho-node";
/// Most processes and threads of one pod, and the part of what the kernel allows that it may have at most.
const PROCESSES_MAX: i64 = 16_384;
const PROCESSES_PART: i64 = 4;

/// Makes this member the only one that runs pods in its network namespace: bridge, addresses and packet filter rules have
/// one owner. Held as long as the result is.
pub fn claim() -> Result<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(CLAIM).context("the claim of this machine's network")?;
    UnixDatagram::bind_addr(&name).map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => anyhow!(
            "another member runs pods on this machine: start this one with --runtime none, or in a network namespace of \
             its own"
        ),
        _ => anyhow!(error).context("the claim of this machine's network"),
    })
}

/// Where pods ask for names.
pub fn dns_address(service_cidr: &str) -> Result<IpAddr> {
    Ok(match first_service_address(service_cidr)? {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().saturating_add(DNS_OFFSET)).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().saturating_add(DNS_OFFSET.into())).into(),
    })
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn whole(bytes: u64) -> Quantity {
    Quantity::whole(i64::try_from(bytes).unwrap_or(i64::MAX))
}

fn milli(amount: u64) -> Quantity {
    Quantity::parse(&format!("{amount}m")).unwrap_or(Quantity::ZERO)
}

/// The settings of the node agent.
pub fn settings(parts: &KubeletDeps, dns_address: IpAddr) -> NodeSettings {
    let (extra, config) = (&parts.announcer.extra(), &parts.kubelet);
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
    // Below these amounts pods are evicted, so that none are promised them.
    let kept = |signal, capacity| whole(config.tuning.eviction.least(signal, capacity));
    let kept = Amounts::from([
        ("memory".to_owned(), kept(Signal::MemoryAvailable, extra.memory_bytes)),
        (
            "ephemeral-storage".to_owned(),
            kept(Signal::NodefsAvailable, extra.disk_bytes),
        ),
    ]);
    let addresses = |v6: bool| extra.ips.iter().find(move |ip| ip.is_ipv6() == v6).copied();
    let is_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    NodeSettings {
        name: parts.name.clone(),
        // The cluster's first family is first.
        addresses: addresses(dns_address.is_ipv6())
            .into_iter()
            .chain(addresses(dns_address.is_ipv4()))
            .collect(),
        allocatable: allocatable(&capacity, &config.reserved, &kept),
        capacity,
        reserved: config.reserved.clone(),
        cgroup_version: if is_v2 { CgroupVersion::V2 } else { CgroupVersion::V1 },
        cgroup_driver: CgroupDriver::Cgroupfs,
        cgroup_root: parts.paths.cgroup.clone(),
        pod_pids_max: Some(config.pod_pids_max.unwrap_or_else(processes)),
        huge_page_sizes: pages.iter().map(|(size, _)| *size).collect(),
        limits_swap: is_v2 || Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists(),
        cluster_domain: CLUSTER_DOMAIN.to_owned(),
        cluster_dns: vec![dns_address],
        host_dns: Some(host_dns()),
        log_root: parts.paths.logs.clone(),
        seccomp_default: config.seccomp_default,
        seccomp_root: parts.paths.kubelet.join("seccomp"),
        apparmor: read("/sys/module/apparmor/parameters/enabled").starts_with('Y'),
        selinux: Path::new("/sys/fs/selinux/enforce").exists(),
        allowed_sysctls: config.allowed_sysctls.clone(),
        kernel: kernel(&extra.kernel),
        masked_paths: thermal_counters(),
    }
}

/// What processors count of their heat, which tells a container what others do.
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
pub fn host_dns() -> engenho_engine::cri::v1::DnsConfig {
    parse_resolv_conf(&resolvers())
}

/// What the machine itself asks for names. Pods cannot reach a resolver on its loopback interface.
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

/// How many processes and threads a pod may have. One that starts them without end must not keep the machine from starting any.
fn processes() -> i64 {
    let most = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let most = most
        .iter()
        .filter_map(|path| read(path).trim().parse::<i64>().ok())
        .min();
    most.map_or(PROCESSES_MAX, |most| (most / PROCESSES_PART).clamp(1, PROCESSES_MAX))
}

/// Sizes of huge pages, and how many bytes of each there are.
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

/// A size as resources are named: `2Mi`, `1Gi`.
fn page_name(bytes: u64) -> String {
    match bytes {
        bytes if bytes.is_multiple_of(1 << 30) => format!("{}Gi", bytes >> 30),
        bytes if bytes.is_multiple_of(1 << 20) => format!("{}Mi", bytes >> 20),
        bytes => format!("{}Ki", bytes >> 10),
    }
}

/// Major and minor version out of a release such as `6.1.0-18-amd64`.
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
    fn names_are_asked_for_at_the_tenth_address() {
        let of = |cidr: &str| dns_address(cidr).expect("an address").to_string();
        assert_eq!(of("10.96.0.0/12"), "10.96.0.10");
        assert_eq!(of("10.96.0.0/16,fd00::/112"), "10.96.0.10");
        assert_eq!(of("fd00::/112"), "fd00::a");
        assert!(dns_address("x").is_err());
    }

    #[test]
    fn versions_and_sizes() {
        assert_eq!(kernel("6.1.0-18-amd64"), (6, 1));
        assert_eq!(kernel(""), (0, 0));
        assert_eq!(
            [page_name(2 << 20), page_name(1 << 30), page_name(64 << 10)],
            ["2Mi", "1Gi", "64Ki"]
        );
    }
}

//! Multi-host testbed on one machine: network namespaces connected by a bridge, each with a member and its pods.
//!
//! Each host has its own network, data directory, directory in `/run` and cgroup. CPUs, memory, disks and `/etc` are
//! shared. The bridge is in a separate namespace, [`NetnsTestbed::outside`], from which clients reach all hosts. The
//! testbed is isolated from the machine's own network, and has no route out.

mod capture;
mod cleanup;
mod faults;
mod netns;
mod record;
mod sites;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, ensure};

pub use self::capture::Capture;
pub use self::faults::Direction;
pub use self::netns::NetNamespace;
use self::record::{Owner, TestbedRecord};
pub use self::sites::Uplink;
use crate::process::{Addresses, MemberProcess};

/// Maximum number of hosts.
pub(crate) const HOSTS_MAX: u8 = 32;
/// The first three bytes of all addresses.
const NETWORK: [u8; 3] = [192, 168, 77];
/// The first five bytes of the MAC addresses of the bridge and the hosts.
const MAC_PREFIX: &str = "02:00:00:00:4d";
/// Last address byte of the outside namespace, which hosts see as the client address.
const OUTSIDE: u8 = 1;
/// Offset of the hosts' last address byte.
const HOSTS: u8 = 10;
/// A non-default port, to expose code that assumes 6443.
const API_PORT: u16 = 6444;
const MESH_PORT: u16 = 7443;
const RESOLV_CONF: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// One host.
#[derive(Debug, Clone)]
pub struct Host {
    /// Name of the host and its member: `n1`, `n2` and so on.
    pub name: String,
    /// Address on the bridge, or on the host's site.
    pub address: Ipv4Addr,
    /// Data directory of the host's member.
    pub data_dir: PathBuf,
    /// The host's network namespace.
    pub netns: NetNamespace,
}

/// Hosts connected by a bridge. Dropping the testbed removes them, unless it is persistent.
pub struct NetnsTestbed {
    record: TestbedRecord,
    hosts: Vec<Host>,
    outside: NetNamespace,
    /// True if dropping this keeps the hosts.
    keep_on_drop: bool,
}

impl NetnsTestbed {
    /// Returns the reason to skip a test if this machine cannot create a testbed.
    pub fn missing() -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            return Some("creating network namespaces requires root".to_owned());
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_there = |tool: &&str| std::env::split_paths(&path).any(|folder| folder.join(tool).is_file());
        let lacking = ["ip", "tc", "nsenter"].into_iter().find(|tool| !is_there(tool));
        lacking.map(|tool| format!("`{tool}` not found: install iproute2 and util-linux"))
    }

    /// Creates hosts with data directories in `root`, owned by this process. First removes testbeds left by crashed
    /// runs.
    pub fn new(hosts: u8, root: &Path) -> anyhow::Result<Self> {
        Self::owned(hosts, &[], root)
    }

    /// Like [`Self::new`], with each host on a site of its own. Needs `nft`. [`Self::cut`] has no effect there.
    pub fn with_uplinks(uplinks: &[Uplink], root: &Path) -> anyhow::Result<Self> {
        Self::owned(uplinks.len().try_into()?, uplinks, root)
    }

    fn owned(hosts: u8, uplinks: &[Uplink], root: &Path) -> anyhow::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        for record in TestbedRecord::all().into_iter().filter(TestbedRecord::is_orphaned) {
            eprintln!("removing the testbed {}, left by an earlier run", record.name);
            Self::of(record).remove_with_files()?;
        }
        let name = format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Self::make(&name, hosts, uplinks, root, Some(Owner::current()?))
    }

    /// Creates hosts that outlive this process, until a later one [finds](Self::find) and removes them.
    pub fn persistent(name: &str, hosts: u8, root: &Path) -> anyhow::Result<Self> {
        ensure!(Self::find(name).is_none(), "the testbed {name} already exists");
        Self::make(name, hosts, &[], root, None)
    }

    /// Returns the persistent testbed with this name.
    pub fn find(name: &str) -> Option<Self> {
        let found = TestbedRecord::all().into_iter().find(|record| record.name == name);
        found.map(Self::of)
    }

    fn make(name: &str, hosts: u8, uplinks: &[Uplink], root: &Path, owner: Option<Owner>) -> anyhow::Result<Self> {
        ensure!(
            (1..=HOSTS_MAX).contains(&hosts),
            "want 1 to {HOSTS_MAX} hosts, not {hosts}"
        );
        let record = TestbedRecord {
            name: name.to_owned(),
            hosts,
            uplinks: uplinks.to_vec(),
            root: root.to_owned(),
            owner,
        };
        record.write()?;
        let mut testbed = Self::of(record);
        if let Err(error) = testbed.connect() {
            // Report the original error, not that of the cleanup.
            let _ = testbed.clear();
            return Err(error).context("failed to create hosts in network namespaces");
        }
        testbed.keep_on_drop = testbed.record.owner.is_none();
        Ok(testbed)
    }

    /// Returns the testbed that a record describes.
    fn of(record: TestbedRecord) -> Self {
        let netns = |of: u8| NetNamespace::named(format!("engenho-{}-{of}", record.name));
        let host = |number: u8| {
            let name = format!("n{number}");
            let uplink = record.uplinks.get(usize::from(number) - 1);
            Host {
                address: uplink.map_or(address(HOSTS + number), |uplink| uplink.host_address(number)),
                data_dir: record.root.join(&name),
                netns: netns(number),
                name,
            }
        };
        Self {
            hosts: (1..=record.hosts).map(host).collect(),
            outside: netns(0),
            keep_on_drop: true,
            record,
        }
    }

    fn connect(&self) -> anyhow::Result<()> {
        self.outside.make()?;
        // Bridged traffic must bypass netfilter, as on a real switch. The sysctl is absent without `br_netfilter`.
        let unfiltered = || Ok(std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0"));
        let _ = self.outside.run(unfiltered)?;
        let outside = address(OUTSIDE);
        self.outside.ip(&format!(
            "link add bridge address {MAC_PREFIX}:00 type bridge\naddr add {outside}/24 dev bridge\nlink set bridge up"
        ))?;
        if let Some(resolver) = self.resolver() {
            self.outside.ip(&format!("addr add {resolver}/32 dev bridge"))?;
        }
        self.hosts.iter().try_for_each(|host| self.power_on(host))
    }

    /// Creates a host's network namespace and connects it to the bridge. The host keeps its MAC address across reboots.
    pub fn power_on(&self, host: &Host) -> anyhow::Result<()> {
        host.netns.make()?;
        if let Some(uplink) = self.uplink(host) {
            return self.connect_site(host, uplink);
        }
        let (name, netns, address) = (&host.name, host.netns.name(), host.address);
        let (mac, outside) = (
            format!("{MAC_PREFIX}:{:02x}", address.octets()[3]),
            self.outside_address(),
        );
        self.outside.ip(&format!(
            "link add {name} type veth peer name eth0 address {mac} netns {netns}\nlink set {name} master bridge up"
        ))?;
        host.netns.ip(&format!(
            "addr add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {outside}"
        ))
    }

    /// Kills a host's processes, and removes its cgroups, its directory in `/run` and its network namespace.
    pub fn power_off(&self, host: &Host) -> anyhow::Result<()> {
        self.outside.ip(&format!("link del {}", host.name))?;
        cleanup::clear(host)?;
        host.netns.remove().and(host.router().remove())
    }

    /// Returns the machine's first non-loopback IPv4 resolver. The outside namespace takes that address, so that a test
    /// can serve the hosts' DNS queries.
    pub fn resolver(&self) -> Option<Ipv4Addr> {
        let of = |path: &&str| {
            let text = std::fs::read_to_string(path).ok()?;
            let mut servers = text
                .lines()
                .filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok());
            servers.find(|ip: &Ipv4Addr| !ip.is_loopback())
        };
        RESOLV_CONF.iter().find_map(of)
    }

    /// Returns all hosts, `n1` first.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host with this name.
    pub fn host(&self, name: &str) -> anyhow::Result<&Host> {
        let found = self.hosts.iter().find(|host| host.name == name);
        found.with_context(|| format!("host {name} not found"))
    }

    /// Returns the namespace from which clients reach the hosts.
    pub fn outside(&self) -> &NetNamespace {
        &self.outside
    }

    /// Returns the outside namespace's address on the bridge, which is the hosts' default gateway.
    pub fn outside_address(&self) -> Ipv4Addr {
        address(OUTSIDE)
    }

    /// Kills the hosts' processes and removes the hosts. The data directories are kept.
    pub fn remove(mut self) -> anyhow::Result<()> {
        self.clear()
    }

    /// Like [`remove`](Self::remove), but also removes the data directories.
    pub fn remove_with_files(mut self) -> anyhow::Result<()> {
        self.clear()?;
        match std::fs::remove_dir_all(&self.record.root) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("failed to remove {}", self.record.root.display()))
            }
            _ => Ok(()),
        }
    }

    /// Removes as much as possible. The record is kept until everything is removed.
    fn clear(&mut self) -> anyhow::Result<()> {
        self.keep_on_drop = true;
        let mut first = Ok(());
        for host in &self.hosts {
            first = first
                .and(cleanup::clear(host))
                .and(host.netns.remove())
                .and(host.router().remove());
        }
        first.and(self.outside.remove())?;
        self.record.remove()
    }
}

impl Drop for NetnsTestbed {
    fn drop(&mut self) {
        if self.keep_on_drop {
            return;
        }
        if let Err(error) = self.clear() {
            eprintln!("failed to remove the testbed's network namespaces: {error:#}");
        }
    }
}

impl Host {
    /// Assigns a stopped member to this host.
    pub fn take(&self, member: &mut MemberProcess) {
        let at = |port| SocketAddr::new(IpAddr::V4(self.address), port);
        member.addresses = Addresses {
            api: at(API_PORT),
            mesh: at(MESH_PORT),
        };
        member.netns = Some(self.netns.clone());
    }

    /// Returns the processes in the host's network namespace: the member, its helpers, and host-network pods.
    pub fn processes(&self) -> Vec<u32> {
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        numbers.filter(|pid| self.netns.has(*pid)).collect()
    }

    /// Returns the name of the cgroup that is removed with the host.
    pub fn cgroup_name(&self) -> String {
        cleanup::MemberPaths::of(&self.data_dir).group
    }

    /// Returns the parent cgroup of the host's pods, in each hierarchy.
    pub fn cgroups(&self) -> Vec<PathBuf> {
        cleanup::MemberPaths::of(&self.data_dir).groups()
    }
}

fn address(last: u8) -> Ipv4Addr {
    let [a, b, c] = NETWORK;
    Ipv4Addr::new(a, b, c, last)
}

//! Several hosts on one machine: network namespaces that a bridge connects, each with a member and its pods.
//!
//! Hosts have a network, a data directory, a folder in `/run` and a control group of their own. Processors, memory, disks
//! and `/etc` are the machine's. The bridge is in a namespace of its own, [`Ground::outside`], from where clients reach
//! all hosts; nothing of it touches the machine's own network, and nothing in it leads out.

mod clean;
mod faults;
mod record;
mod space;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};

pub use self::faults::Direction;
use self::record::{Owner, Record};
pub use self::space::Space;
use crate::process::{Addresses, MemberProcess};

/// Most hosts.
pub const HOSTS_MAX: u8 = 32;
/// The first three bytes of all addresses.
const NETWORK: [u8; 3] = [192, 168, 77];
/// The address from which others see clients outside.
const OUTSIDE: u8 = 1;
/// Hosts count from here.
const HOSTS: u8 = 10;
/// Not the usual one, which would hide that something takes it for granted.
const API_PORT: u16 = 6444;
const MESH_PORT: u16 = 7443;
/// From start to the line that says a member is ready.
const READY: Duration = Duration::from_secs(60);
const RESOLV_CONF: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// One host.
#[derive(Debug, Clone)]
pub struct Host {
    /// `n1` and so on, as the member on it is called.
    pub name: String,
    /// Its address on the bridge.
    pub address: Ipv4Addr,
    /// The data directory of its member.
    pub data_dir: PathBuf,
    /// Its network.
    pub space: Space,
}

/// Hosts that a bridge connects. Removed when it is dropped, unless it was made to stay.
pub struct Ground {
    record: Record,
    hosts: Vec<Host>,
    outside: Space,
    /// Whether it stays when this is dropped.
    stays: bool,
}

impl Ground {
    /// Why there can be none here, in words for people.
    pub fn missing() -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            return Some("only root can make network namespaces".to_owned());
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_there = |tool: &&str| std::env::split_paths(&path).any(|folder| folder.join(tool).is_file());
        let lacking = ["ip", "tc", "nsenter"].into_iter().find(|tool| !is_there(tool));
        lacking.map(|tool| format!("there is no `{tool}`: install iproute2 and util-linux"))
    }

    /// Makes hosts whose data directories are in `root`, for as long as this process lives. What earlier processes have
    /// left is removed first.
    pub fn new(hosts: u8, root: &Path) -> anyhow::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        for record in Record::all().into_iter().filter(Record::is_left) {
            eprintln!("removing {}, which an earlier run has left", record.name);
            Self::of(record).remove_with_files()?;
        }
        let name = format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Self::make(&name, hosts, root, Some(Owner::here()?))
    }

    /// Makes hosts that stay until somebody [finds](Self::find) and removes them.
    pub fn lasting(name: &str, hosts: u8, root: &Path) -> anyhow::Result<Self> {
        ensure!(Self::find(name).is_none(), "there are hosts called {name} already");
        Self::make(name, hosts, root, None)
    }

    /// Hosts that were made to stay.
    pub fn find(name: &str) -> Option<Self> {
        let found = Record::all().into_iter().find(|record| record.name == name);
        found.map(Self::of)
    }

    fn make(name: &str, hosts: u8, root: &Path, owner: Option<Owner>) -> anyhow::Result<Self> {
        ensure!(
            (1..=HOSTS_MAX).contains(&hosts),
            "want 1 to {HOSTS_MAX} hosts, not {hosts}"
        );
        let record = Record {
            name: name.to_owned(),
            hosts,
            root: root.to_owned(),
            owner,
        };
        record.write()?;
        let mut ground = Self::of(record);
        if let Err(error) = ground.connect() {
            // The first error tells more than one of this.
            let _ = ground.clear();
            return Err(error).context("hosts in network namespaces");
        }
        ground.stays = ground.record.owner.is_none();
        Ok(ground)
    }

    /// What a record speaks of.
    fn of(record: Record) -> Self {
        let space = |of: u8| Space::named(format!("engenho-{}-{of}", record.name));
        let host = |number: u8| {
            let name = format!("n{number}");
            Host {
                address: address(HOSTS + number),
                data_dir: record.root.join(&name),
                space: space(number),
                name,
            }
        };
        Self {
            hosts: (1..=record.hosts).map(host).collect(),
            outside: space(0),
            stays: true,
            record,
        }
    }

    fn connect(&self) -> anyhow::Result<()> {
        self.outside.make()?;
        // A switch filters nothing. Without the kernel's module there is no such setting.
        let unfiltered = || Ok(std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0"));
        let _ = self.outside.run(unfiltered)?;
        let outside = address(OUTSIDE);
        self.outside.ip(&format!(
            "link add bridge type bridge\naddr add {outside}/24 dev bridge\nlink set bridge up"
        ))?;
        if let Some(resolver) = self.resolver() {
            self.outside.ip(&format!("addr add {resolver}/32 dev bridge"))?;
        }
        for host in &self.hosts {
            host.space.make()?;
            let (name, space, address) = (&host.name, host.space.name(), host.address);
            self.outside.ip(&format!(
                "link add {name} type veth peer name eth0 netns {space}\nlink set {name} master bridge up"
            ))?;
            host.space.ip(&format!(
                "addr add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {outside}"
            ))?;
        }
        Ok(())
    }

    /// Where the machine's settings say that names are asked for, if hosts can be led there: outside has that address.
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

    /// All hosts, `n1` first.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// The host of that name.
    pub fn host(&self, name: &str) -> anyhow::Result<&Host> {
        let found = self.hosts.iter().find(|host| host.name == name);
        found.with_context(|| format!("there is no host {name}"))
    }

    /// The network from which clients reach the hosts.
    pub fn outside(&self) -> &Space {
        &self.outside
    }

    /// The address of that network on the bridge: the hosts' default gateway.
    pub fn outside_address(&self) -> Ipv4Addr {
        address(OUTSIDE)
    }

    /// Starts a member on the host of its name. It founds a cluster.
    pub async fn found(&self, member: &mut MemberProcess) -> anyhow::Result<()> {
        self.host(&member.name)?.take(member);
        member.up()?;
        member.ready(READY).await.map(drop)
    }

    /// Starts members at once, each on the host of its name, in the cluster of another.
    pub async fn join(&self, cluster: &MemberProcess, members: &mut [MemberProcess]) -> anyhow::Result<()> {
        self.join_with(cluster, members, &[]).await
    }

    /// The same, with these flags of `engenho ticket`.
    pub async fn join_with(
        &self,
        cluster: &MemberProcess,
        members: &mut [MemberProcess],
        flags: &[&str],
    ) -> anyhow::Result<()> {
        if members.is_empty() {
            return Ok(());
        }
        let ticket = cluster
            .ticket_with(&[&["--uses", &members.len().to_string()], flags].concat())
            .await?;
        for member in members.iter_mut() {
            self.host(&member.name)?.take(member);
            member.join(&ticket, false)?;
        }
        for member in members {
            member.ready(READY).await?;
        }
        Ok(())
    }

    /// Starts `count` more members with these flags, each on the host of its name. The very first founds the cluster.
    pub async fn grow(&self, cluster: &mut crate::Cluster, count: usize, flags: &[&str]) -> anyhow::Result<()> {
        let running = cluster.members.len();
        for _ in 0..count {
            let mut member = cluster.next_member();
            member.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
            cluster.members.push(member);
        }
        let (old, new) = cluster.members.split_at_mut(running.max(1));
        if running == 0 {
            self.found(&mut old[0]).await?;
        }
        self.join(&old[0], new).await
    }

    /// Ends what runs on the hosts and removes them. Files in the data directories stay.
    pub fn remove(mut self) -> anyhow::Result<()> {
        self.clear()
    }

    /// Like [`remove`](Self::remove), with the folder of all data directories.
    pub fn remove_with_files(mut self) -> anyhow::Result<()> {
        self.clear()?;
        match std::fs::remove_dir_all(&self.record.root) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("removing {}", self.record.root.display()))
            }
            _ => Ok(()),
        }
    }

    /// Removes all that can be removed; the record stays until that is everything.
    fn clear(&mut self) -> anyhow::Result<()> {
        self.stays = true;
        let mut first = Ok(());
        for host in &self.hosts {
            first = first.and(clean::clear(host)).and(host.space.remove());
        }
        first.and(self.outside.remove())?;
        self.record.forget()
    }
}

impl Drop for Ground {
    fn drop(&mut self) {
        if self.stays {
            return;
        }
        if let Err(error) = self.clear() {
            eprintln!("hosts in network namespaces are left: {error:#}");
        }
    }
}

impl Host {
    /// Puts a member that does not run on this host.
    pub fn take(&self, member: &mut MemberProcess) {
        let at = |port| SocketAddr::new(IpAddr::V4(self.address), port);
        member.addresses = Addresses {
            api: at(API_PORT),
            mesh: at(MESH_PORT),
        };
        member.space = Some(self.space.clone());
    }

    /// Processes on the host's own network: its member and what stands beside pods, and hardly ever pods themselves.
    pub fn processes(&self) -> Vec<u32> {
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        numbers.filter(|pid| self.space.has(*pid)).collect()
    }

    /// The control groups of all pods, one in each hierarchy.
    pub fn control_groups(&self) -> Vec<PathBuf> {
        clean::Places::of(&self.data_dir).groups()
    }
}

fn address(last: u8) -> Ipv4Addr {
    let [a, b, c] = NETWORK;
    Ipv4Addr::new(a, b, c, last)
}

//! The machine of a member that runs pods: network, mount and UTS namespaces of its own.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_engine::network::Lan;
use engenho_engine::podspec::parse_resolv_conf;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;

use super::place::Ports;
use super::relay;

/// Where local-path volumes are. Each machine has its member's own directory there.
pub const VOLUMES: &str = "/var/lib/engenho/volumes";
const CLEANUP_DEADLINE: Duration = Duration::from_secs(90);

/// A thread that stays in the namespaces, and runs there what it is given.
#[derive(Clone)]
struct Inside(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl Inside {
    fn start() -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new().name("machine".into()).spawn(move || {
            let _runtime = runtime.enter();
            jobs.into_iter().for_each(|job| job());
        })?;
        Ok(Self(sender))
    }

    /// Blocks until `job` has run: it has to be quick.
    fn run<T: Send + 'static>(&self, job: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let (sender, result) = mpsc::channel();
        let _ = self.0.send(Box::new(move || drop(sender.send(job()))));
        result.recv().map_err(io::Error::other)?
    }
}

/// The namespaces of one member.
pub struct Machine {
    /// Its address on the members' network.
    pub address: IpAddr,
    inside: Inside,
    /// Removes the member's pods once its standard input closes, which also happens if this process is killed.
    janitor: Option<Child>,
    _relays: Vec<AbortOnDropHandle<()>>,
}

impl Machine {
    /// Creates the machine of the member with this number and data directory. Its API and metrics ports stay reachable on the
    /// host's loopback address.
    pub async fn create(lan: &Lan, number: u8, name: &str, dir: &Path, ports: Ports) -> Result<Self> {
        let inside = Inside::start()?;
        let (hostname, volumes) = (name.to_owned(), dir.join("volumes"));
        let netns = inside
            .run(move || enter(&hostname, &volumes))
            .context("failed to create namespaces")?;
        lan.attach(number, &netns).await?;
        let mut relays = Vec::new();
        for address in [ports.api, ports.metrics] {
            let inside = inside.clone();
            let connect = move || {
                let socket = inside.run(TcpSocket::new_v4);
                async move { socket?.connect(address).await }
            };
            relays.push(relay::tcp(TcpListener::bind(address)?, connect)?);
        }
        for resolver in loopback_resolvers() {
            // Without IPv6 there is no ::1, and the next resolver serves.
            if let Ok((udp, tcp)) = inside.run(move || Ok((UdpSocket::bind(resolver)?, TcpListener::bind(resolver)?))) {
                relays.extend([
                    relay::dns(udp, resolver)?,
                    relay::tcp(tcp, move || TcpStream::connect(resolver))?,
                ]);
            }
        }
        Ok(Self {
            address: lan.address(number),
            inside,
            janitor: None,
            _relays: relays,
        })
    }

    /// Starts the member, after the janitor that cleans up behind it.
    pub fn start(&mut self, mut member: Command, mut janitor: Command) -> io::Result<Child> {
        janitor
            .args(["reset", "--yes", "--after-stdin"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        self.janitor = Some(self.inside.run(move || janitor.spawn())?);
        self.inside.run(move || member.spawn())
    }

    /// Removes the pods of the member, which has stopped. Returns whether that succeeded.
    pub async fn clean(&mut self) -> bool {
        let Some(mut janitor) = self.janitor.take() else {
            return true;
        };
        // Waiting closes its standard input.
        matches!(tokio::time::timeout(CLEANUP_DEADLINE, janitor.wait()).await, Ok(Ok(status)) if status.success())
    }
}

/// Moves the calling thread into new namespaces, and returns the path of the network namespace.
fn enter(hostname: &str, volumes: &Path) -> io::Result<PathBuf> {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    nix::unistd::sethostname(hostname)?;
    std::fs::create_dir_all(volumes)?;
    std::fs::create_dir_all(VOLUMES)?;
    mount(Some(volumes), VOLUMES, NONE, MsFlags::MS_BIND, NONE)?;
    Ok(Path::new("/proc")
        .join(std::fs::read_link("/proc/thread-self")?)
        .join("ns/net"))
}

/// Returns the host's resolvers that another network namespace cannot reach, such as that of systemd-resolved.
fn loopback_resolvers() -> Vec<SocketAddr> {
    let servers = parse_resolv_conf(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).servers;
    let addresses = servers.iter().filter_map(|server| server.parse::<IpAddr>().ok());
    addresses
        .filter(IpAddr::is_loopback)
        .map(|address| SocketAddr::new(address, 53))
        .collect()
}

//! Network, mount and UTS namespaces that isolate each member of a development cluster that runs pods.

use std::io::{self, PipeWriter};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc;

use anyhow::{Context, Result};
use engenho_cni::Lan;
use engenho_podspec::parse_resolv_conf;
use foundation::task::Thread;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;

use super::api_relay::Backend;
use super::cleanup::MEMBER_DEADLINE;
use super::helper::{self, Role};
use super::ports::Ports;
use super::{relay, sandbox};

/// Mount point of local-path volumes. Each member's own directory is bind-mounted there in its mount namespace.
pub(crate) const VOLUMES: &str = "/var/lib/engenho/volumes";

const NONE: Option<&str> = None;

/// A thread that stays in a member's namespaces and runs closures there.
#[derive(Clone)]
pub(crate) struct NamespaceThread(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl NamespaceThread {
    fn start() -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let runtime = tokio::runtime::Handle::current();
        Thread::critical("machine").spawn(move || {
            let _runtime = runtime.enter();
            jobs.into_iter().for_each(|job| job());
        })?;
        Ok(Self(sender))
    }

    /// Runs `job` and blocks until it returns, so `job` must be quick.
    pub(crate) fn run<T: Send + 'static>(&self, job: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let (sender, result) = mpsc::channel();
        let _ = self.0.send(Box::new(move || drop(sender.send(job()))));
        result.recv().map_err(io::Error::other)?
    }
}

/// The namespaces of one member.
pub(crate) struct MemberNamespaces {
    /// The member's address on the bridge between members.
    pub address: IpAddr,
    pub thread: NamespaceThread,
    /// Removes the member's pods once its standard input closes, which also happens if this process is killed.
    cleanup: Option<Child>,
    _relays: Vec<AbortOnDropHandle<()>>,
}

impl MemberNamespaces {
    /// Creates the namespaces of the member with this number and data directory. Its API and metrics ports stay
    /// reachable on the host's loopback address.
    pub(crate) async fn create(lan: &Lan, number: u8, name: &str, dir: &Path, ports: Ports) -> Result<Self> {
        let thread = NamespaceThread::start()?;
        let (hostname, volumes) = (name.to_owned(), dir.join("volumes"));
        let netns = thread
            .run(move || enter(&hostname, &volumes))
            .context("failed to create namespaces")?;
        lan.attach(number, &netns).await?;
        let mut relays = Vec::new();
        for address in [ports.api, ports.metrics] {
            let namespace = Some(thread.clone());
            let backend = Backend { address, namespace };
            let connect = move || backend.clone().connect();
            relays.push(relay::tcp(TcpListener::bind(address)?, connect)?);
        }
        for resolver in loopback_resolvers() {
            // Binding ::1 fails without IPv6. Clients then use the next resolver.
            if let Ok((udp, tcp)) = thread.run(move || Ok((UdpSocket::bind(resolver)?, TcpListener::bind(resolver)?))) {
                relays.extend([
                    relay::dns(udp, resolver)?,
                    relay::tcp(tcp, move || TcpStream::connect(resolver))?,
                ]);
            }
        }
        Ok(Self {
            address: lan.address(number),
            thread,
            cleanup: None,
            _relays: relays,
        })
    }

    /// Creates the namespaces of a [`sandbox`], which has no route out.
    pub(crate) async fn sealed(name: &str, dir: &Path, read_only: Vec<PathBuf>) -> Result<Self> {
        let thread = NamespaceThread::start()?;
        let (hostname, dir) = (name.to_owned(), dir.to_owned());
        let netns = thread
            .run(move || sandbox::root::enter(&hostname, &dir, &read_only))
            .context("failed to create namespaces")?;
        Ok(Self {
            address: Lan::attach_to_nothing(&netns).await?,
            thread,
            cleanup: None,
            _relays: Vec::new(),
        })
    }

    /// Starts the cleanup process of the member in `dir`. The watcher of the pipe `alive` waits for it.
    pub(crate) fn guard(&mut self, dir: &Path, alive: &PipeWriter) -> io::Result<()> {
        let mut cleanup = helper::command(Role::Member, dir);
        cleanup.stdin(Stdio::piped()).stdout(alive.try_clone()?);
        self.cleanup = Some(self.thread.run(move || cleanup.spawn())?);
        Ok(())
    }

    /// Starts the member.
    pub(crate) fn start(&self, mut member: Command) -> io::Result<Child> {
        self.thread.run(move || member.spawn())
    }

    /// Removes the pods of the stopped member. The sweep that follows finds and reports a failure.
    pub(crate) async fn clean(&mut self) {
        // `wait` closes the process's standard input, which starts the cleanup.
        if let Some(mut cleanup) = self.cleanup.take()
            && tokio::time::timeout(MEMBER_DEADLINE, cleanup.wait()).await.is_err()
        {
            let _ = cleanup.start_kill();
        }
    }
}

/// As [`unshare_all`], with the directory `volumes` at [`VOLUMES`].
pub(crate) fn enter(hostname: &str, volumes: &Path) -> io::Result<PathBuf> {
    let netns = unshare_all(hostname)?;
    std::fs::create_dir_all(volumes)?;
    mount(Some(volumes), VOLUMES, NONE, MsFlags::MS_BIND, NONE)?;
    // CSI drivers need Bidirectional propagation. The mounts stay slaves of the host's, so nothing propagates there.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SHARED, NONE)?;
    Ok(netns)
}

/// Moves the calling thread into new namespaces, and returns the path of the network namespace.
pub(crate) fn unshare_all(hostname: &str) -> io::Result<PathBuf> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    nix::unistd::sethostname(hostname)?;
    Ok(Path::new("/proc")
        .join(std::fs::read_link("/proc/thread-self")?)
        .join("ns/net"))
}

/// Returns the host's resolvers that another network namespace cannot reach, such as that of systemd-resolved.
fn loopback_resolvers() -> Vec<SocketAddr> {
    let resolv_conf = foundation::input::read_to_string("/etc/resolv.conf", foundation::input::MIB);
    let servers = parse_resolv_conf(&resolv_conf.unwrap_or_default()).servers;
    let addresses = servers.iter().filter_map(|server| server.parse::<IpAddr>().ok());
    addresses
        .filter(IpAddr::is_loopback)
        .map(|address| SocketAddr::new(address, 53))
        .collect()
}

//! DNS of the cluster, served by every node: names of services, endpoints and pods after the Kubernetes DNS-Based
//! Service Discovery specification 1.1, and all other names through the resolvers of the machine.
//!
//! [`Dns::start`] listens where it is told and follows Services, EndpointSlices and Namespaces. What it knows it
//! answers from memory, also while the API is away; while the daemon is, a [`StandIn`] does. Decisions are pure code:
//! [`zone`] holds the names, `answer` finds them, `resolvers` picks whom to ask for others.

mod answer;
mod custom;
mod figures;
mod memory;
mod resolvers;
mod server;
mod stand_in;
mod tcp;
mod upstream;
mod watch;
pub mod zone;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::{OptionFuture, join_all};
use hickory_server::Server;
use hickory_server::proto::rr::Name;
use parking_lot::RwLock;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub use figures::{Counters, Figures};
pub use stand_in::StandIn;

use server::Handler;
use upstream::Upstream;
use zone::Zone;

/// How the names of a cluster are served.
#[derive(Clone)]
pub struct DnsOptions {
    /// Reads Services, EndpointSlices and Namespaces of the whole cluster. Without it names stay as `memory` has them.
    pub client: Option<kube::Client>,
    /// A file with the names: read at the start if it is there, and written as they change.
    pub memory: Option<PathBuf>,
    /// The domain of the cluster, such as `cluster.local`.
    pub domain: String,
    /// Addresses of this machine to listen at, both UDP and TCP: usually the DNS address of the cluster with port 53.
    /// They are also the addresses of the domain's name server.
    pub listen: Vec<SocketAddr>,
    /// Whom to ask for names outside of the cluster; if empty, the resolvers in `resolv_conf`.
    pub upstreams: Vec<SocketAddr>,
    /// Usually `/etc/resolv.conf`. It is read again when it changes.
    pub resolv_conf: PathBuf,
    /// Ends the service.
    pub stop: CancellationToken,
}

/// Why names cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The domain is none.
    #[error("{domain:?} cannot be the domain of a cluster: {reason}")]
    Domain {
        /// As it was given.
        domain: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Another program listens there, or the address isn't one of this machine.
    #[error("cannot serve DNS at {address}: {source}")]
    Listen {
        /// Where to listen.
        address: SocketAddr,
        /// What the kernel says.
        source: io::Error,
    },
}

/// A running name server.
pub struct Dns {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
    task: JoinHandle<()>,
}

/// What the tasks of one name server have in common.
struct Shared {
    zone: RwLock<Zone>,
    /// Told when the zone may have changed.
    changed: Notify,
    upstream: Upstream,
    counters: Arc<Counters>,
}

impl Dns {
    /// Begins to listen, and to follow the cluster. Until it knows all names it answers SERVFAIL for those that it
    /// doesn't find, as clients ask again then.
    pub async fn start(options: DnsOptions) -> Result<Self, DnsError> {
        let domain = Name::from_ascii(&options.domain)
            .map_err(|error| error.to_string())
            .and_then(|name| {
                if name.is_root() {
                    Err("it is empty".into())
                } else {
                    Ok(name)
                }
            })
            .map_err(|reason| DnsError::Domain {
                domain: options.domain.clone(),
                reason,
            })?;

        let mut sockets = Vec::new();
        for &address in &options.listen {
            sockets.push(
                listen(address)
                    .await
                    .map_err(|source| DnsError::Listen { address, source })?,
            );
        }
        let addresses: Vec<_> = sockets.iter().map(|(address, ..)| *address).collect();
        let own: Vec<IpAddr> = addresses
            .iter()
            .map(SocketAddr::ip)
            .filter(|ip| !ip.is_unspecified())
            .collect();

        let counters = Arc::new(Counters::default());
        // Higher after each start.
        let serial = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| time.as_secs() as u32);
        let mut zone = Zone::new(domain, own, serial);
        if let Some(learnt) = options.memory.as_deref().and_then(memory::recall) {
            zone.recall(learnt);
        }
        let shared = Arc::new(Shared {
            zone: RwLock::new(zone),
            changed: Notify::new(),
            upstream: Upstream::new(counters.clone(), &addresses),
            counters,
        });
        if let Some(data) = options.memory.as_deref().and_then(memory::recall_custom) {
            shared.upstream.customise(&custom::Custom::parse(&data).0);
        }
        let mut server = Server::new(Handler::new(shared.clone()));
        let mut listeners = Vec::new();
        for (_, udp, tcp) in sockets {
            server.register_socket(udp);
            listeners.push(tcp);
        }
        let task = tokio::spawn(run(options, addresses.clone(), shared.clone(), server, listeners));
        Ok(Self {
            shared,
            addresses,
            task,
        })
    }

    /// Whether all names of the cluster are known. Stays so when the API is away.
    pub fn ready(&self) -> bool {
        self.shared.zone.read().complete()
    }

    /// Counts since the start.
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.shared.counters)
    }

    /// Where it listens; the ports are real ones where 0 was asked for.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Waits until all is closed after the stop, or after the sockets failed.
    pub async fn stopped(self) {
        let _ = self.task.await;
    }
}

async fn listen(address: SocketAddr) -> io::Result<(SocketAddr, UdpSocket, TcpListener)> {
    let tcp = TcpListener::bind(address).await?;
    let address = tcp.local_addr()?;
    Ok((address, UdpSocket::bind(address).await?, tcp))
}

async fn run(
    options: DnsOptions,
    addresses: Vec<SocketAddr>,
    shared: Arc<Shared>,
    mut server: Server<Handler>,
    listeners: Vec<TcpListener>,
) {
    let DnsOptions {
        client,
        memory,
        upstreams,
        resolv_conf,
        stop,
        ..
    } = options;
    let conversations = listeners
        .into_iter()
        .map(|tcp| tcp::serve(tcp, Handler::new(shared.clone())));
    let learning = async {
        let Some(client) = client else { return };
        tokio::join!(
            watch::services(client.clone(), &shared),
            watch::slices(client.clone(), &shared),
            watch::namespaces(client.clone(), &shared),
            watch::custom(client.clone(), &shared, memory.as_deref()),
            OptionFuture::from(memory.as_deref().map(|path| memory::keep(path, &shared))),
        );
    };
    let following = async {
        tokio::join!(
            join_all(conversations),
            learning,
            upstream::follow(&shared.upstream, upstreams, &resolv_conf, &addresses),
        )
    };
    tokio::select! {
        () = stop.cancelled() => {}
        _ = following => {}
        ended = server.block_until_done() => tracing::error!(?ended, "DNS is no longer served"),
    }
    let _ = server.shutdown_gracefully().await;
}

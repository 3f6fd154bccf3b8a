//! Cluster DNS server, run on every node in place of CoreDNS. It serves the records of Services, endpoints and pods
//! according to the Kubernetes DNS-Based Service Discovery specification 1.1, and forwards other queries to the host's
//! resolvers.
//!
//! [`Dns::start`] binds the listen addresses and watches Services, EndpointSlices and Namespaces. Queries are answered
//! from memory, also while the API server is unavailable. While the daemon is down, a [`StandIn`] process answers. The
//! logic is pure: [`zone`] holds the records, `answer` looks them up, `corefile` reads CoreDNS's configuration, and
//! `resolvers` selects the upstream servers.

mod answer;
mod connector;
mod corefile;
mod custom;
mod host_servers;
mod packet_cache;
mod reply;
mod resolve;
mod resolvers;
mod server;
mod settings;
mod snapshot;
mod stand_in;
mod stats;
mod tcp;
mod udp;
mod upstream;
mod watch;
pub mod zone;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{SystemTime, UNIX_EPOCH};

use engenho_client::Client;
use foundation::finding::Findings;
use foundation::task;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use hickory_server::net::xfer::Protocol;
use hickory_server::proto::rr::Name;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

pub use corefile::review_coredns;
pub use stand_in::StandIn;
pub use stats::{Counters, DnsStats};

use server::Handler;
use upstream::Upstream;
use zone::Zone;

/// A correction of EndpointSlices, if they need one.
pub type SliceAmendment = Option<Arc<dyn Fn(&mut EndpointSlice) + Send + Sync>>;

/// Options of the cluster DNS server.
#[derive(Clone)]
pub struct DnsSetup {
    /// Client that watches Services, EndpointSlices and Namespaces in the whole cluster. Without it the zone stays as
    /// loaded from `memory`.
    pub client: Option<Client>,
    /// Zone snapshot file: loaded at startup if it exists, and rewritten when the zone changes. With it, no name is
    /// forwarded until the settings are known, from the files beside it or from `client`.
    pub memory: Option<PathBuf>,
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// Local addresses to listen on, over UDP and TCP: usually the cluster DNS IP. They are also the addresses of the
    /// domain's NS record.
    pub listen: Vec<SocketAddr>,
    /// Upstream servers for names outside the cluster domain. If empty, those in `resolv_conf` are used.
    pub upstreams: Vec<SocketAddr>,
    /// Usually `/etc/resolv.conf`. Reloaded when it changes.
    pub resolv_conf: PathBuf,
    /// The correction of EndpointSlices while no controller can update them.
    pub slice_amendment: Receiver<SliceAmendment>,
    /// Receives the findings about settings, forwarding loops and TLS.
    pub findings: Arc<Findings>,
    /// The client that writes Events about settings, and the name of its node.
    pub events: Option<(Client, String)>,
    /// Stops the server.
    pub stop: CancellationToken,
}

impl DnsSetup {
    /// Returns options without a client or a snapshot, which forward to the servers in `/etc/resolv.conf`.
    pub fn new(domain: &str, listen: Vec<SocketAddr>, stop: CancellationToken) -> Self {
        Self {
            client: None,
            memory: None,
            domain: domain.to_owned(),
            listen,
            upstreams: Vec::new(),
            resolv_conf: "/etc/resolv.conf".into(),
            slice_amendment: tokio::sync::watch::channel(None).1,
            findings: Arc::default(),
            events: None,
            stop,
        }
    }
}

/// A failure to start the DNS server.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The cluster domain is not a valid DNS name.
    #[error("invalid cluster domain {domain:?}: {reason}")]
    Domain {
        /// The rejected domain.
        domain: String,
        /// Reason for the rejection.
        reason: String,
    },
    /// The address is in use, or is not local.
    #[error("failed to listen for DNS on {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The kernel's error.
        source: io::Error,
    },
}

/// A running DNS server.
pub struct Dns {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
    task: JoinHandle<()>,
}

/// State shared by the tasks of one DNS server.
struct Shared {
    zone: RwLock<Zone>,
    /// Notified when the zone may have changed.
    changed: Notify,
    /// The host records of the Nodes.
    nodes: RwLock<corefile::HostTable>,
    /// Incremented after each change of `nodes` or of the settings in `upstream`.
    settings_revision: AtomicU64,
    upstream: Upstream,
    findings: Arc<Findings>,
    counters: Arc<Counters>,
}

impl Dns {
    /// Starts listening and watching. Until the initial lists complete, unknown names get SERVFAIL, so that clients
    /// retry.
    pub fn start(options: DnsSetup) -> BoxFuture<'static, Result<Self, DnsError>> {
        Box::pin(async move {
            let domain = Name::from_ascii(&options.domain)
                .map_err(|error| error.to_string())
                .and_then(|name| {
                    if name.is_root() {
                        Err("must not be empty".into())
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
            // The SOA serial increases with each start.
            let serial = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |time| time.as_secs() as u32);
            let mut zone = Zone::new(domain, own, serial);
            if let Some(snapshot) = options.memory.as_deref().and_then(snapshot::load) {
                zone.restore(snapshot);
            }
            let (mut corefile, _) = corefile::load(&zone.domain, &[], &BTreeMap::new(), &BTreeMap::new());
            if options.memory.is_some() {
                // The settings may keep names from the host's resolvers, and a reboot clears their file.
                corefile.close();
            }
            let shared = Arc::new(Shared {
                zone: RwLock::new(zone),
                changed: Notify::new(),
                nodes: RwLock::default(),
                settings_revision: AtomicU64::new(0),
                upstream: Upstream::new(counters.clone(), &addresses, corefile),
                findings: Arc::clone(&options.findings),
                counters,
            });
            if let Some(settings) = options.memory.as_deref().and_then(snapshot::load_settings) {
                settings.apply(&shared, None);
            }
            let mut threads = Vec::new();
            let mut listeners = Vec::new();
            for (address, udp, tcp) in sockets {
                let started = udp::Listener::start(udp, Handler::new(shared.clone(), Protocol::Udp));
                threads.push(started.map_err(|source| DnsError::Listen { address, source })?);
                listeners.push(tcp);
            }
            let serving = run(options, addresses.clone(), shared.clone(), threads, listeners);
            let task = task::critical("DNS server", serving).spawn();
            Ok(Self {
                shared,
                addresses,
                task,
            })
        })
    }

    /// Returns whether the zone has synced. Stays true while the API server is unavailable.
    pub fn ready(&self) -> bool {
        self.shared.zone.read().complete()
    }

    /// Returns the query counters.
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.shared.counters)
    }

    /// Returns the bound addresses, with the actual port where 0 was requested.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Waits until the server has shut down after a stop.
    pub async fn stopped(self) {
        let _ = self.task.await;
    }
}

async fn listen(address: SocketAddr) -> io::Result<(SocketAddr, UdpSocket, TcpListener)> {
    let tcp = TcpListener::bind(address).await?;
    let address = tcp.local_addr()?;
    Ok((address, UdpSocket::bind(address)?, tcp))
}

async fn run(
    options: DnsSetup,
    addresses: Vec<SocketAddr>,
    shared: Arc<Shared>,
    threads: Vec<udp::Listener>,
    listeners: Vec<TcpListener>,
) {
    let DnsSetup {
        client,
        memory,
        upstreams,
        resolv_conf,
        slice_amendment,
        events,
        stop,
        ..
    } = options;
    let conversations = listeners
        .into_iter()
        .map(|tcp| tcp::serve(tcp, Handler::new(shared.clone(), Protocol::Tcp)));
    let _informers = client.map(|client| {
        let shared = shared.clone();
        let start = move || {
            let (amendments, events) = (slice_amendment.clone(), events.clone());
            watch_cluster(client.clone(), shared.clone(), memory.clone(), amendments, events)
        };
        AbortOnDropHandle::new(task::restarting("DNS informers", stop.clone(), start).spawn())
    });
    let following = async {
        tokio::join!(
            join_all(conversations),
            shared.upstream.follow_host(&upstreams, &resolv_conf, &addresses),
            Box::pin(shared.upstream.report_faults(&shared.findings)),
        )
    };
    stop.run_until_cancelled(following).await;
    join_all(threads.into_iter().map(udp::Listener::close)).await;
}

/// Keeps the zone and its snapshot up to date. Never returns.
async fn watch_cluster(
    client: Client,
    shared: Arc<Shared>,
    memory: Option<PathBuf>,
    amendments: Receiver<SliceAmendment>,
    events: Option<(Client, String)>,
) {
    tokio::join!(
        watch::records(&client, &shared, amendments),
        settings::follow(&client, &shared, memory.as_deref(), events.as_ref()),
        OptionFuture::from(memory.as_deref().map(|path| snapshot::save_on_change(path, &shared))),
    );
}

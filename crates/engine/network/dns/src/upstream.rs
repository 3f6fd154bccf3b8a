//! Caching DNS forwarder for names outside the cluster domain.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foundation::ordered::Order;
use hickory_server::net::runtime::TokioRuntimeProvider;
use hickory_server::net::{DnsError, NetError};
use hickory_server::proto::op::{Message, Query, ResponseCode};
use hickory_server::proto::rr::{Name, Record, RecordType};
use hickory_server::resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_server::resolver::{Resolver, ResponseCache, TokioResolver, TtlConfig};
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use crate::custom::Custom;
use crate::resolvers::{RESOLVED_CONF, resolvers};
use crate::stats::{Counters, count};

/// Maximum number of cached responses.
const CACHE_ANSWERS_MAX: u64 = 8192;
/// Upper bounds on the positive and negative TTL of cached responses.
const TTL_MAX: Duration = Duration::from_secs(3600);
const TTL_MISSING_MAX: Duration = Duration::from_secs(30);
/// Maximum number of forwarded queries in flight. Each uses one or two sockets.
const IN_FLIGHT_MAX: usize = 512;
/// Timeouts that fit two attempts into the 5 seconds after which clients retry.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(4500);
/// Interval between reloads of `resolv.conf`.
const REREAD: Duration = Duration::from_secs(5);
/// Maximum size of `resolv.conf`, in bytes. A larger file is ignored.
const RESOLV_CONF_BYTES_MAX: u64 = 64 * 1024;

pub(crate) struct Upstream {
    resolver: RwLock<Option<TokioResolver>>,
    overrides: RwLock<Arc<Overrides>>,
    /// This server's own addresses, which it never forwards to.
    own: Vec<IpAddr>,
    in_flight: Semaphore,
    counters: Arc<Counters>,
}

/// The `kube-dns` ConfigMap in force, with the responses that were cached under it.
struct Overrides {
    custom: Custom,
    /// Resolvers by domain, the longest first. The root stands for `upstreamNameservers`.
    routes: Vec<(Name, Option<TokioResolver>)>,
    cache: ResponseCache,
}

impl Overrides {
    fn new(custom: &Custom, own: &[IpAddr]) -> Self {
        let route = |(domain, servers): (&Name, &Vec<SocketAddr>)| {
            let is_loop = |server: &SocketAddr| server.port() == 53 && own.contains(&server.ip());
            let others: Vec<SocketAddr> = servers.iter().copied().filter(|server| !is_loop(server)).collect();
            (domain.clone(), resolver(&others))
        };
        let mut routes: Vec<_> = custom.forwarders.iter().map(route).collect();
        routes.order_by_key(|(domain, _)| std::cmp::Reverse(domain.num_labels()));
        Self {
            custom: custom.clone(),
            routes,
            cache: ResponseCache::new(CACHE_ANSWERS_MAX, TtlConfig::from_opts(&options())),
        }
    }
}

/// The upstream response to a forwarded query.
#[derive(Debug)]
pub(crate) struct Forwarded {
    pub code: ResponseCode,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
}

impl Upstream {
    /// Creates a forwarder without upstream servers. [`follow`] sets them.
    pub(crate) fn new(counters: Arc<Counters>, own: &[SocketAddr]) -> Self {
        Self {
            resolver: RwLock::new(None),
            overrides: RwLock::new(Arc::new(Overrides::new(&Custom::default(), &[]))),
            own: own.iter().map(SocketAddr::ip).collect(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            counters,
        }
    }

    pub(crate) async fn ask(&self, name: &Name, kind: RecordType) -> Forwarded {
        let overrides = Arc::clone(&self.overrides.read());
        if let Some(answers) = overrides.custom.host_records(name, kind) {
            return Forwarded {
                code: ResponseCode::NoError,
                answers,
                authorities: Vec::new(),
            };
        }
        let query = Query::query(name.clone(), kind);
        if let Some(known) = overrides.cache.get(&query, Instant::now()) {
            count(&self.counters.cache_hits);
            return forwarded(known);
        }
        count(&self.counters.forwarded);
        let route = overrides.routes.iter().find(|(domain, _)| domain.zone_of(name));
        let resolver = route.map_or_else(|| self.resolver.read().clone(), |(_, resolver)| resolver.clone());
        let answer = match (resolver, self.in_flight.try_acquire()) {
            (Some(resolver), Ok(_permit)) => {
                let lookup = tokio::time::timeout(ANSWER_TIMEOUT, resolver.lookup(name.clone(), kind));
                lookup
                    .await
                    .unwrap_or(Err(NetError::Timeout))
                    .map(|lookup| lookup.message().clone())
            }
            (None, _) => Err(NetError::NoConnections),
            (_, Err(_)) => Err(NetError::Busy),
        };
        overrides.cache.insert(query, answer.clone(), Instant::now());
        if let Err(error) = &answer
            && !matches!(error, NetError::Dns(DnsError::NoRecordsFound(_)))
        {
            count(&self.counters.forward_failures);
            tracing::debug!(%name, %kind, %error, "failed to forward a DNS query");
        }
        forwarded(answer)
    }

    /// Replaces the upstream servers. The cache is kept.
    fn set(&self, servers: &[SocketAddr]) {
        *self.resolver.write() = resolver(servers);
    }

    /// Applies the `kube-dns` ConfigMap, and empties the cache.
    pub(crate) fn customise(&self, custom: &Custom) {
        *self.overrides.write() = Arc::new(Overrides::new(custom, &self.own));
    }
}

fn resolver(servers: &[SocketAddr]) -> Option<TokioResolver> {
    let servers = servers.iter().map(|server| {
        let (mut udp, mut tcp) = (ConnectionConfig::udp(), ConnectionConfig::tcp());
        (udp.port, tcp.port) = (server.port(), server.port());
        NameServerConfig::new(server.ip(), true, vec![udp, tcp])
    });
    let config = ResolverConfig::from_name_servers(servers.collect());
    let builder = Resolver::builder_with_config(config, TokioRuntimeProvider::default());
    let built = builder.with_options(options()).build();
    built
        .inspect_err(|error| tracing::error!(%error, "failed to create the upstream DNS resolver"))
        .ok()
}

fn options() -> ResolverOpts {
    let mut options = ResolverOpts::default();
    options.timeout = ATTEMPT_TIMEOUT;
    options.attempts = 1;
    options.try_tcp_on_error = true;
    options.use_hosts_file = ResolveHosts::Never;
    // The response cache is outside the resolver, so that it survives a change of servers.
    options.cache_size = 0;
    options.positive_max_ttl = Some(TTL_MAX);
    options.negative_max_ttl = Some(TTL_MISSING_MAX);
    options
}

fn forwarded(answer: Result<Message, NetError>) -> Forwarded {
    let nothing = |code| Forwarded {
        code,
        answers: Vec::new(),
        authorities: Vec::new(),
    };
    match answer {
        Ok(message) => Forwarded {
            code: message.metadata.response_code,
            answers: message.answers,
            authorities: message.authorities,
        },
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
            let soa = none.soa.map(|soa| soa.into_record_of_rdata());
            Forwarded {
                authorities: soa.into_iter().collect(),
                ..nothing(none.response_code)
            }
        }
        Err(_) => nothing(ResponseCode::ServFail),
    }
}

/// Uses the `fixed` servers, or else tracks those in `resolv_conf`. Never returns.
pub(crate) async fn follow(upstream: &Upstream, fixed: Vec<SocketAddr>, resolv_conf: &Path, own: &[SocketAddr]) {
    if !fixed.is_empty() {
        upstream.set(&fixed);
        return std::future::pending().await;
    }
    let mut current = None;
    let mut ticks = tokio::time::interval(REREAD);
    loop {
        ticks.tick().await;
        // Keep the old servers while the file is being rewritten.
        let Some(text) = read(resolv_conf).await else { continue };
        let resolved = read(Path::new(RESOLVED_CONF)).await;
        let servers = resolvers(&text, resolved.as_deref(), own);
        if current.as_ref() == Some(&servers) {
            continue;
        }
        match servers.is_empty() {
            true => tracing::warn!(
                file = %resolv_conf.display(),
                "no upstream DNS server is configured; only cluster names will resolve"
            ),
            false => {
                let servers = Vec::from_iter(servers.iter().map(ToString::to_string)).join(",");
                tracing::info!(%servers, "forwarding external DNS queries to upstream servers");
            }
        }
        upstream.set(&servers);
        current = Some(servers);
    }
}

async fn read(path: &Path) -> Option<String> {
    let path = path.to_owned();
    let read = move || foundation::input::read_to_string(path, RESOLV_CONF_BYTES_MAX);
    tokio::task::spawn_blocking(read).await.ok()?.ok()
}

//! Caching DNS forwarder for names outside the cluster domain.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use foundation::finding::{Finding, Findings};
use foundation::ordered::Order;
use hickory_server::net::{DnsError, NetError};
use hickory_server::proto::op::{Message, Query, ResponseCode};
use hickory_server::proto::rr::rdata::TXT;
use hickory_server::proto::rr::{Name, RData, Record, RecordType};
use hickory_server::resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_server::resolver::{Resolver, ResponseCache, TtlConfig};
use parking_lot::RwLock;
use tokio::sync::{Notify, Semaphore};

use crate::connector::Connector;
use crate::corefile::{Corefile, Forward, Target};
use crate::custom::Custom;
use crate::host_servers::{self, HostServers};
use crate::reply::{Reply, Source};
use crate::stats::{Counters, count};
use crate::zone::dashed;

/// Maximum number of cached responses of all forwards together.
const CACHE_ANSWERS_MAX: u64 = 8192;
/// Interval between checks for a forwarding loop, while queries fail or there is one.
const LOOP_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Upper bounds on the positive and negative TTL of cached responses.
const TTL_MAX: Duration = Duration::from_secs(3600);
const TTL_MISSING_MAX: Duration = Duration::from_secs(30);
/// Number of queries in flight that all forwards share, and the least share of one. Each query uses one or two sockets.
const IN_FLIGHT_MAX: u64 = 512;
const IN_FLIGHT_MIN: u64 = 128;
/// Timeouts that fit two attempts into the 5 seconds after which clients retry.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(4500);

pub(crate) struct Upstream {
    host: HostServers<Resolver<Connector>>,
    routing: RwLock<Arc<Routing>>,
    /// This server's own addresses, which it never forwards to.
    own: Vec<IpAddr>,
    /// The first label of the name that every node of this cluster answers itself.
    loop_label: String,
    failed: Notify,
    counters: Arc<Counters>,
}

/// The settings in force, with the responses that were cached under them.
pub(crate) struct Routing {
    pub corefile: Corefile,
    pub custom: Custom,
    /// One for each of the Corefile's forwards.
    forwarders: Vec<Forwarder>,
}

struct Forwarder {
    /// One for all servers, or one for each if their order matters.
    resolvers: Vec<Resolver<Connector>>,
    connector: Connector,
    cache: ResponseCache,
    /// This forward's share of the queries in flight, so that a server that hangs blocks no other.
    in_flight: Semaphore,
    /// True if a query has failed since the last check for a fault, or that check found one.
    is_suspect: AtomicBool,
}

impl Routing {
    fn new(mut corefile: Corefile, custom: Custom, own: &[IpAddr]) -> Self {
        let mut preferred = Vec::from_iter(&custom.forwarders);
        preferred.order_by_key(|(domain, _)| domain.num_labels());
        for (domain, servers) in preferred {
            let is_loop = |server: &SocketAddr| server.port() == 53 && own.contains(&server.ip());
            let others = servers.iter().copied().filter(|server| !is_loop(server)).collect();
            corefile.prefer(Forward::new(domain.clone(), Target::Servers(others)));
        }
        // A forward for a zone gets far fewer names than one for the root.
        let weight = |forward: &Forward| if forward.zone.is_root() { 16 } else { 1 };
        let total: u64 = corefile.forwards.iter().map(weight).sum();
        let forwarder = |forward: &Forward| {
            let mut options = options();
            if let Some(ttl) = forward.ttl_max.map(|ttl| Duration::from_secs(ttl.into())) {
                options.positive_max_ttl = Some(ttl.min(TTL_MAX));
                options.negative_max_ttl = Some(ttl.min(TTL_MISSING_MAX));
            }
            let cache = ResponseCache::new(
                CACHE_ANSWERS_MAX * weight(forward) / total,
                TtlConfig::from_opts(&options),
            );
            let servers = match &forward.target {
                Target::Servers(servers) => servers.as_slice(),
                Target::Host | Target::Itself => &[],
            };
            let groups = servers.chunks(if forward.is_sequential { 1 } else { usize::MAX });
            let connector = Connector::new(forward.tls.as_ref());
            let is_tcp_only = forward.is_tcp_only || forward.tls.is_some();
            Forwarder {
                resolvers: Vec::from_iter(groups.filter_map(|group| resolver(group, is_tcp_only, connector.clone()))),
                connector,
                cache,
                in_flight: Semaphore::new((IN_FLIGHT_MAX * weight(forward) / total).max(IN_FLIGHT_MIN) as usize),
                is_suspect: AtomicBool::new(false),
            }
        };
        Self {
            forwarders: corefile.forwards.iter().map(forwarder).collect(),
            corefile,
            custom,
        }
    }
}

impl Upstream {
    pub(crate) fn new(counters: Arc<Counters>, own: &[SocketAddr], corefile: Corefile) -> Self {
        let own = Vec::from_iter(own.iter().map(SocketAddr::ip));
        Self {
            host: HostServers::new(),
            routing: RwLock::new(Arc::new(Routing::new(corefile, Custom::default(), &own))),
            loop_label: format!("engenho-loop-{}", own.first().copied().map(dashed).unwrap_or_default()),
            own,
            failed: Notify::new(),
            counters,
        }
    }

    pub(crate) fn routing(&self) -> Arc<Routing> {
        Arc::clone(&self.routing.read())
    }

    /// Uses the `fixed` servers, or else tracks those in `resolv_conf`. The caches outlast a change. Never returns.
    pub(crate) async fn follow_host(&self, fixed: &[SocketAddr], resolv_conf: &Path, own: &[SocketAddr]) {
        let read = || host_servers::read(fixed, resolv_conf, own);
        let connect = |servers: &[SocketAddr]| resolver(servers, false, Connector::default());
        self.host.follow(read, connect).await;
    }

    async fn lookup(
        &self,
        routing: &Routing,
        index: usize,
        name: &Name,
        kind: RecordType,
    ) -> Result<Message, NetError> {
        match routing.corefile.forwards[index].target {
            Target::Host => lookup(self.host.resolver().await.as_slice(), name, kind).await,
            _ => lookup(&routing.forwarders[index].resolvers, name, kind).await,
        }
    }

    /// Asks the servers of a forward. A query that comes back through them joins the one in flight, so a loop ends.
    pub(crate) async fn ask(&self, routing: &Routing, index: usize, name: &Name, kind: RecordType) -> Reply {
        let (forwarder, query) = (&routing.forwarders[index], Query::query(name.clone(), kind));
        if let Some(known) = forwarder.cache.get(&query, Instant::now()) {
            count(&self.counters.cache_hits);
            return forwarded(known, Source::Cache);
        }
        count(&self.counters.forwarded);
        let answer = match forwarder.in_flight.try_acquire() {
            // Boxed, because most queries never get here.
            Ok(_permit) => Box::pin(self.lookup(routing, index, name, kind)).await,
            Err(_) => Err(NetError::Busy),
        };
        forwarder.cache.insert(query, answer.clone(), Instant::now());
        if let Err(error) = &answer
            && !matches!(error, NetError::Dns(DnsError::NoRecordsFound(_)))
        {
            count(&self.counters.forward_failures);
            forwarder.is_suspect.store(true, Ordering::Relaxed);
            self.failed.notify_one();
            tracing::debug!(%name, %kind, %error, "failed to forward a DNS query");
        }
        forwarded(answer, Source::Upstream)
    }

    /// Applies the ConfigMaps, and empties the caches.
    pub(crate) fn configure(&self, corefile: Corefile, custom: Custom) {
        let routing = Arc::new(Routing::new(corefile, custom, &self.own));
        *self.routing.write() = routing;
    }

    /// Answers the query of [`Self::report_faults`], which may come back to any node.
    pub(crate) fn answer_loop_check(&self, name: &Name, kind: RecordType) -> Option<Reply> {
        let label = self.loop_label.as_bytes();
        if kind != RecordType::TXT || !name.iter().next()?.eq_ignore_ascii_case(label) {
            return None;
        }
        let record = Record::from_rdata(name.clone(), 0, self.loop_mark()?);
        Some(Reply::authoritative(vec![record]))
    }

    fn loop_mark(&self) -> Option<RData> {
        let text = TXT::try_new(std::iter::once(self.loop_label.as_bytes()));
        text.ok().map(RData::TXT)
    }

    /// Warns of servers that pass queries back to cluster DNS, or to which TLS fails. Only those that fail queries are
    /// checked. Never returns.
    pub(crate) async fn report_faults(&self, findings: &Findings) {
        let mut warnings = Vec::new();
        loop {
            findings.set("DNS forwarding", warnings.clone());
            match warnings.is_empty() {
                true => self.failed.notified().await,
                false => tokio::time::sleep(LOOP_CHECK_INTERVAL).await,
            }
            warnings.clear();
            let routing = self.routing();
            for (index, forwarder) in routing.forwarders.iter().enumerate() {
                if forwarder.is_suspect.swap(false, Ordering::Relaxed)
                    && let Some(warning) = self.fault(&routing, index).await
                {
                    forwarder.is_suspect.store(true, Ordering::Relaxed);
                    warnings.push(warning);
                }
            }
            if warnings.is_empty() {
                findings.clear("DNS forwarding");
                tokio::time::sleep(LOOP_CHECK_INTERVAL).await;
            }
        }
    }

    /// Sends a query through a forward, and returns the warning about its servers, if any.
    async fn fault(&self, routing: &Routing, index: usize) -> Option<Finding> {
        let forward = &routing.corefile.forwards[index];
        // A second label, because LAN resolvers keep plain names to themselves.
        let name = Name::from_ascii(format!("{}.check", self.loop_label));
        let name = name.and_then(|name| name.append_domain(&forward.zone)).ok()?;
        match self.lookup(routing, index, &name, RecordType::TXT).await {
            Ok(message) => {
                let mark = self.loop_mark()?;
                let is_loop = message.answers.iter().any(|record| record.data == mark);
                is_loop.then(|| loop_warning(forward))
            }
            Err(NetError::Dns(_)) => None,
            Err(_) => Some(Finding::warning(
                "DnsTlsFailed",
                format!(
                    "failed to connect over TLS to the DNS server {}, so the names of the zone {} do not resolve",
                    routing.forwarders[index].connector.fault()?,
                    forward.zone
                ),
                "check the server, and the options tls and tls_servername",
            )),
        }
    }
}

fn loop_warning(forward: &Forward) -> Finding {
    let servers = match &forward.target {
        Target::Servers(servers) => Vec::from_iter(servers.iter().map(ToString::to_string)).join(", "),
        Target::Host | Target::Itself => "the host's resolver".to_owned(),
    };
    let message = format!(
        "forwarding loop: cluster DNS asks {servers} for the zone {}, which asks cluster DNS in turn, so those names do \
         not resolve",
        forward.zone
    );
    Finding::warning("DnsLoop", message, "give that server an upstream outside the cluster")
}

/// Asks the resolvers in turn, until one answers.
async fn lookup(resolvers: &[Resolver<Connector>], name: &Name, kind: RecordType) -> Result<Message, NetError> {
    let mut answer = Err(NetError::NoConnections);
    for resolver in resolvers {
        let timeout = ANSWER_TIMEOUT / resolvers.len() as u32;
        let lookup = tokio::time::timeout(timeout, resolver.lookup(name.clone(), kind)).await;
        answer = lookup
            .unwrap_or(Err(NetError::Timeout))
            .map(|lookup| lookup.message().clone());
        if matches!(answer, Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_)))) {
            break;
        }
    }
    answer
}

fn resolver(servers: &[SocketAddr], is_tcp_only: bool, connector: Connector) -> Option<Resolver<Connector>> {
    let servers = servers.iter().map(|server| {
        let (mut udp, mut tcp) = (ConnectionConfig::udp(), ConnectionConfig::tcp());
        (udp.port, tcp.port) = (server.port(), server.port());
        NameServerConfig::new(server.ip(), true, if is_tcp_only { vec![tcp] } else { vec![udp, tcp] })
    });
    let config = ResolverConfig::from_name_servers(servers.collect());
    let builder = Resolver::builder_with_config(config, connector);
    let built = builder.with_options(options()).build();
    built
        .inspect_err(|error| tracing::error!(%error, "failed to create the upstream DNS resolver"))
        .ok()
}

fn options() -> ResolverOpts {
    let mut options = ResolverOpts::default();
    options.timeout = ATTEMPT_TIMEOUT;
    options.attempts = 1;
    // The queries in flight can all share one connection.
    options.max_active_requests = IN_FLIGHT_MAX as usize;
    options.try_tcp_on_error = true;
    options.use_hosts_file = ResolveHosts::Never;
    // The response cache is outside the resolver, so that it survives a change of servers.
    options.cache_size = 0;
    options.positive_max_ttl = Some(TTL_MAX);
    options.negative_max_ttl = Some(TTL_MISSING_MAX);
    options
}

fn forwarded(answer: Result<Message, NetError>, source: Source) -> Reply {
    let reply = match answer {
        Ok(message) => Reply {
            code: message.metadata.response_code,
            answers: message.answers,
            authorities: message.authorities,
            ..Reply::default()
        },
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
            let soa = none.soa.map(|soa| soa.into_record_of_rdata());
            Reply {
                authorities: soa.into_iter().collect(),
                ..Reply::code(none.response_code)
            }
        }
        Err(_) => Reply::code(ResponseCode::ServFail),
    };
    Reply { source, ..reply }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_forward_has_its_own_share_of_the_queries_in_flight() {
        let shares = |server: &str| {
            let custom = [("lan.server".to_owned(), server.to_owned())].into();
            let domain = Name::from_ascii("cluster.local.").unwrap();
            let (corefile, _) = crate::corefile::load(&domain, &[], &[].into(), &custom);
            let routing = Routing::new(corefile, Custom::default(), &[]);
            let mut shares = Vec::from_iter(routing.forwarders.iter().map(|it| it.in_flight.available_permits()));
            shares.sort_unstable();
            shares
        };
        assert_eq!(shares(""), [512]);
        let zones = ["a", "b", "c", "d"].map(|zone| format!("{zone}.lan:53 {{\n forward . 192.0.2.1\n}}\n"));
        assert_eq!(shares(&zones[0]), [256, 256]);
        assert_eq!(shares(&zones.concat()), [128; 5]);
    }
}

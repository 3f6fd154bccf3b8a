//! The compiled configuration. Workers read one immutable [`Tables`] value, which each change replaces.

pub(crate) mod avoided;
pub(crate) mod backend;
pub(crate) mod edge;
pub(crate) mod external;
pub(crate) mod filter;
pub(crate) mod guards;
pub(crate) mod hosts;
mod index;
pub(crate) mod matching;
pub(crate) mod owners;
pub(crate) mod perimeter;
pub(crate) mod policy;
pub(crate) mod ranges;
pub(crate) mod route;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_gateway_config::{self as config, ClientValidation, Delta, Entries, Entry, Key, Mode, Socket};
use rustls::ServerConfig;

use self::backend::Backend;
use self::edge::Edge;
use self::hosts::ByHost;
use self::index::Index;
use self::perimeter::Perimeter;
use self::policy::Policy;
use self::route::Route;
use crate::hash::HashMap;
use crate::stats::RouteCounters;
use crate::tls::{self, Certificate, Resolver};

/// Everything that a worker needs to serve a connection.
#[derive(Clone, Default)]
pub(crate) struct Tables {
    pub frontends: Arc<HashMap<Socket, Arc<Frontend>>>,
    pub routes: Arc<Index>,
    pub backends: Arc<HashMap<Key, Arc<Backend>>>,
    /// The response to each ACME token, by gateway and token.
    pub challenges: Arc<HashMap<(String, String), String>>,
    /// The listener of each contract, by client and original destination.
    pub interceptions: Arc<HashMap<(IpAddr, SocketAddr), Key>>,
    /// By route name.
    pub policies: Arc<HashMap<String, Arc<Policy>>>,
    pub perimeter: Arc<Perimeter>,
}

/// One port of a Gateway.
pub(crate) struct Frontend {
    pub gateway: String,
    pub mode: Mode,
    pub is_ingress: bool,
    pub listeners: ByHost<Option<Listener>>,
    pub backend_certificate: Option<Certificate>,
    pub requires_certificate: bool,
    pub edge: Edge,
}

pub(crate) struct Listener {
    pub id: Key,
    pub mode: Mode,
    pub tls: Option<Arc<ServerConfig>>,
    /// The settings for hosts whose rules check client certificates.
    pub asking_tls: Option<Arc<ServerConfig>>,
}

impl Frontend {
    /// Returns the most specific listener for a host name.
    pub(crate) fn listener(&self, host: &str) -> Option<&Listener> {
        self.listeners.lookup(host, self.is_ingress).flatten().next()
    }
}

/// Turns changes of the configuration into new tables. Only what changed is compiled again.
#[derive(Default)]
pub(crate) struct Compiler {
    entries: Entries,
    routes: BTreeMap<Key, Arc<Route>>,
    certificates: HashMap<Key, Certificate>,
    /// With their route names. A policy keeps its counters until its own entry changes.
    policies: HashMap<Key, (String, Arc<Policy>)>,
    /// By route name. The hosts of an Ingress share theirs.
    pub stats: BTreeMap<Arc<str>, Arc<RouteCounters>>,
    tables: Tables,
}

impl Compiler {
    pub(crate) fn perimeter(&self) -> &Perimeter {
        &self.tables.perimeter
    }

    pub(crate) fn apply(&mut self, delta: Delta) -> Tables {
        let (mut changed_routes, mut frontends_changed, mut contracts_changed) = (Vec::new(), false, false);
        for (key, entry) in delta.apply(&mut self.entries).changes {
            let old_route = self.routes.remove(&key);
            let was_route = old_route.is_some();
            let was_backend = self.tables.backends.contains_key(&key);
            self.certificates.remove(&key);
            changed_routes.extend(old_route);
            self.policies.remove(&key);
            let is_contract = key.starts_with(config::CONTRACT_PREFIX);
            contracts_changed |= is_contract;
            match entry.as_deref() {
                Some(Entry::Route(route)) => {
                    let (name, stats) = self.stats_of(&route.name);
                    let route = Arc::new(Route::compile(route, name, stats));
                    self.routes.insert(key, Arc::clone(&route));
                    changed_routes.push(route);
                }
                // The last list outlives its entry, which an older leader removes.
                Some(Entry::Backend(list)) if *key == *config::outside::CLUSTER_ADDRESSES => {
                    let addresses = list.endpoints.iter().copied().collect();
                    self.tables.perimeter.addresses.store(Arc::new(addresses));
                }
                Some(Entry::Backend(backend)) => {
                    let old = self.tables.backends.get(&key).map(|old| &**old);
                    let compiled = Backend::compile(backend, old, &self.tables.perimeter);
                    Arc::make_mut(&mut self.tables.backends).insert(key, Arc::new(compiled));
                }
                Some(Entry::Certificate(pair)) => {
                    self.certificates
                        .extend(Certificate::parse(pair).map(|parsed| (key, parsed)));
                    frontends_changed = true;
                }
                Some(Entry::Policy(policy)) => drop(
                    self.policies
                        .insert(key, (policy.route.clone(), Arc::new(Policy::new(policy)))),
                ),
                Some(Entry::Interception(_)) => {}
                None if was_backend => drop(Arc::make_mut(&mut self.tables.backends).remove(&key)),
                None if was_route || is_contract => {}
                Some(Entry::Frontend(_) | Entry::Challenge(_)) | None => frontends_changed = true,
            }
        }
        if !changed_routes.is_empty() {
            index::update(
                Arc::make_mut(&mut self.tables.routes),
                &changed_routes,
                self.routes.values(),
            );
            drop(changed_routes);
            self.stats.retain(|_, stats| Arc::strong_count(stats) > 1);
        }
        if frontends_changed {
            self.compile_frontends();
        }
        if contracts_changed {
            self.index_contracts();
        }
        self.tables.clone()
    }

    fn index_contracts(&mut self) {
        let mut interceptions = HashMap::default();
        for (key, entry) in &self.entries {
            if let Entry::Interception(interception) = &**entry {
                interceptions.extend(interception.pairs().map(|pair| (pair, Arc::clone(key))));
            }
        }
        self.tables.interceptions = Arc::new(interceptions);
        self.tables.policies = Arc::new(self.policies.values().cloned().collect());
    }

    fn stats_of(&mut self, route: &str) -> (Arc<str>, Arc<RouteCounters>) {
        let entry = self.stats.entry(route.into());
        (Arc::clone(entry.key()), Arc::clone(entry.or_default()))
    }

    fn compile_frontends(&mut self) {
        let (mut frontends, mut challenges) = (HashMap::default(), HashMap::default());
        for entry in self.entries.values() {
            match &**entry {
                Entry::Frontend(frontend) => {
                    let compiled = Arc::new(self.frontend(frontend));
                    frontends.extend(
                        frontend
                            .sockets()
                            .into_iter()
                            .map(|socket| (socket, Arc::clone(&compiled))),
                    );
                }
                Entry::Challenge(challenge) => {
                    let key = (challenge.gateway.clone(), challenge.token.clone());
                    challenges.insert(key, challenge.response.clone());
                }
                _ => {}
            }
        }
        (self.tables.frontends, self.tables.challenges) = (Arc::new(frontends), Arc::new(challenges));
    }

    fn frontend(&self, frontend: &config::Frontend) -> Frontend {
        let mut listeners = ByHost::default();
        // Items with the same id are one listener with several hostnames.
        let mut settings = HashMap::default();
        let (clients, edge) = (frontend.client_validation.as_ref(), frontend.edge.as_deref());
        let asks = edge.is_some_and(|edge| !edge.client_certificate_hosts.is_empty());
        let any = ClientValidation {
            is_optional: true,
            ..ClientValidation::default()
        };
        for listener in &frontend.listeners {
            let compile = || {
                let asking = asks.then(|| self.tls(frontend, listener, clients.or(Some(&any))));
                (self.tls(frontend, listener, clients), asking.flatten())
            };
            let (tls, asking_tls) = settings.entry(&listener.id).or_insert_with(compile).clone();
            *listeners.entry(listener.hostname.as_deref()) = Some(Listener {
                id: Arc::clone(&listener.id),
                mode: listener.mode,
                tls,
                asking_tls,
            });
        }
        let backend_certificate = frontend.backend_certificate.as_ref();
        Frontend {
            gateway: frontend.gateway.clone(),
            mode: frontend
                .listeners
                .first()
                .map(|listener| listener.mode)
                .unwrap_or_default(),
            is_ingress: frontend.is_ingress,
            listeners,
            requires_certificate: clients.is_some_and(|clients| !clients.is_optional),
            edge: edge.map(Edge::compile).unwrap_or_default(),
            backend_certificate: backend_certificate.and_then(|key| self.certificates.get(key)).cloned(),
        }
    }

    fn tls(
        &self,
        frontend: &config::Frontend,
        listener: &config::Listener,
        clients: Option<&ClientValidation>,
    ) -> Option<Arc<ServerConfig>> {
        let is_http = listener.mode == Mode::Https;
        if !is_http && listener.mode != Mode::Terminate {
            return None;
        }
        let mut resolver = match frontend.is_ingress {
            true => Resolver::with_self_signed(),
            false => Resolver::default(),
        };
        let default = frontend
            .edge
            .as_ref()
            .and_then(|edge| edge.default_certificate.as_ref());
        if let Some(certificate) = default.and_then(|key| self.certificates.get(key)) {
            resolver.set_fallback(certificate);
        }
        for reference in &listener.certificates {
            if *reference.key == *config::SELF_SIGNED_KEY {
                resolver.reserve(&reference.hosts);
            } else if let Some(certificate) = self.certificates.get(&reference.key) {
                resolver.add(certificate, &reference.hosts);
            }
        }
        tls::server_config(resolver, clients.filter(|_| is_http), is_http)
    }
}

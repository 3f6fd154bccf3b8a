//! Joins the Ingresses by host, according to its owner: certificates, redirects to HTTPS, passthrough and guests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_gateway_config::{
    self as config, Attachment, CertificateRef, Entries, Entry, Filter, Mode, SELF_SIGNED_KEY, VALIDATION_LISTENER,
};

use super::closure::blocked;
use super::ingress::{GATEWAY, HTTP_LISTENER, HTTPS_LISTENER, IngressPlan, Tls};
use super::owners::{Access, Owners, SHARE, wildcard_of};
use super::report::Problem;
use crate::api::Id;
use crate::names::SYSTEM;

/// Certificates for one name. More than one is useful only for different key types.
const CERTIFICATES_MAX: usize = 4;
/// Namespaces whose wildcard certificate is considered for a host that they share.
const SUPPLIERS_MAX: usize = 64;

/// The rules of one Ingress for one host.
pub(crate) struct HostRoute {
    pub key: config::Key,
    entry: Arc<Entry>,
    created: i64,
    pub is_passthrough: bool,
    /// True if it serves clients without a certificate, on other paths than those for a CA.
    pub is_unchecked: bool,
    /// True if it only redirects to the name with or without `www.`, and yields to other routes of the host.
    pub is_www_redirect: bool,
    /// The rules that redirect to HTTPS if the host has a certificate, from whichever Ingress.
    followers: Vec<usize>,
    /// The access that `entry` is attached for, and whether it redirects.
    access: Option<Access>,
    is_secure: bool,
    aliases: Vec<String>,
}

impl HostRoute {
    pub(crate) fn new(key: config::Key, route: config::Route, is_passthrough: bool, followers: Vec<usize>) -> Self {
        Self {
            key,
            created: route.created,
            entry: Arc::new(Entry::Route(route)),
            is_passthrough,
            followers,
            access: None,
            is_secure: false,
            is_unchecked: false,
            is_www_redirect: false,
            aliases: Vec::new(),
        }
    }

    /// Returns the entry. It is the same `Arc` as before unless the arguments have changed.
    fn entry(&mut self, host: &str, aliases: &[String], access: Access, is_secure: bool) -> Arc<Entry> {
        if (self.access, self.is_secure, self.aliases.as_slice()) != (Some(access), is_secure, aliases)
            && let Entry::Route(route) = Arc::make_mut(&mut self.entry)
        {
            let is_owner = access == Access::Owner;
            let secure = match self.is_passthrough {
                true => is_owner.then(|| passthrough_listener(host)),
                false => Some(HTTPS_LISTENER.into()),
            };
            let listeners = [
                Some(HTTP_LISTENER.into()),
                secure,
                is_owner.then(|| VALIDATION_LISTENER.into()),
            ];
            let mut hostnames = Vec::from_iter((!host.is_empty()).then(|| host.to_owned()));
            hostnames.extend_from_slice(aliases);
            self.aliases = aliases.to_vec();
            let attachment = |listener| Attachment {
                listener,
                hostnames: hostnames.clone(),
            };
            route.attachments = listeners.into_iter().flatten().map(attachment).collect();
            // The oldest route wins among equal paths, and that must never be a guest's.
            route.created = if is_owner {
                self.created
            } else {
                self.created.saturating_add(i64::MAX / 2)
            };
            for at in self.followers.iter().filter(|_| is_secure != self.is_secure) {
                let filters = &mut route.rules[*at].filters;
                match is_secure {
                    true => filters.insert(0, Filter::RequireTls),
                    false => filters.retain(|filter| *filter != Filter::RequireTls),
                }
            }
            (self.access, self.is_secure) = (Some(access), is_secure);
        }
        Arc::clone(&self.entry)
    }
}

fn passthrough_listener(host: &str) -> config::Key {
    format!("ingress/passthrough/{host}").into()
}

/// The result for all Ingresses.
#[derive(Default)]
pub(crate) struct Sites {
    /// Their routes and certificates.
    pub entries: Entries,
    /// The listeners of port 443.
    pub listeners: Vec<config::Listener>,
    /// The names for which the TLS handshake asks for a client certificate.
    pub client_certificate_hosts: BTreeSet<String>,
    /// At most one of each reason for an Ingress.
    pub warnings: BTreeMap<Id, Vec<Problem>>,
}

/// The `tls` sections, by the names that they list.
#[derive(Default)]
struct Supply<'a> {
    /// Those of the name's owner.
    permitted: BTreeMap<&'a str, Vec<&'a Tls>>,
    /// All wildcards, by namespace. Each applies to the hosts of its own.
    wildcards: BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a Tls>>>,
}

fn add<'a>(list: &mut Vec<&'a Tls>, tls: &'a Tls) {
    let key = |tls: &'a Tls| tls.certificate.as_ref().map(|(key, _)| key);
    if list.len() <= CERTIFICATES_MAX && list.iter().all(|known| key(known) != key(tls)) {
        list.push(tls);
    }
}

impl<'a> Supply<'a> {
    /// Returns the sections that apply to a host, the preferred one first.
    fn of(&self, host: &str, owners: &Owners) -> Vec<&'a Tls> {
        let mut found = self.permitted.get(host).cloned().unwrap_or_default();
        if let Some(by_namespace) = wildcard_of(host).and_then(|wildcard| self.wildcards.get(wildcard.as_str())) {
            let others = by_namespace.keys().copied().take(SUPPLIERS_MAX);
            for namespace in owners.namespace_of(host).into_iter().chain([SYSTEM]).chain(others) {
                let own = by_namespace
                    .get(namespace)
                    .filter(|_| owners.access(host, namespace) == Access::Owner);
                own.into_iter().flatten().for_each(|tls| add(&mut found, tls));
            }
        }
        found
    }
}

impl Sites {
    /// `all` is sorted by age.
    pub(crate) fn new(all: &mut [(&Id, &mut IngressPlan)], owners: &Owners) -> Self {
        let mut sites = Self::default();
        let mut secure = sites.certificates(all, owners);
        let (mut served, mut passed, mut wide) = (BTreeSet::new(), BTreeSet::<String>::new(), BTreeSet::new());
        let mut open = BTreeSet::new();
        let mut certified = BTreeSet::new();
        for (id, plan) in all.iter() {
            for (host, route) in plan.routes.iter().filter(|(_, route)| !route.is_www_redirect) {
                let access = owners.access(host, &id.key.namespace);
                if access == Access::Owner && plan.requires_certificate && !plan.is_canary && !host.is_empty() {
                    certified.insert(host.clone());
                }
                // A newer Ingress cannot take over the TLS of an older one's host.
                if access == Access::Owner && served.insert(host.clone()) && route.is_passthrough {
                    passed.insert(host.clone());
                }
                if (access == Access::Guest || host.is_empty()) && !plan.is_too_large {
                    open.insert((Arc::clone(&id.key.namespace), host.clone()));
                }
                if host.is_empty() || host.starts_with('*') {
                    wide.insert(&*id.key.namespace);
                }
            }
        }
        passed.retain(|host| !certified.contains(host));
        sites.pass_through(served.iter(), &passed);
        let aliases = sites.aliases(all, &served, &passed, owners);
        // No other namespace's wildcard or default backend may answer a CA for a name that has no rule of its owner.
        let unserved = owners
            .all()
            .filter(|(host, owner)| !served.contains(*host) && wide.iter().any(|other| other != owner));
        let hostnames = Vec::from_iter(BTreeSet::from_iter(unserved.map(|(host, _)| host.to_owned())));
        let reserved = config::Route {
            name: GATEWAY.to_owned(),
            attachments: vec![Attachment {
                listener: VALIDATION_LISTENER.into(),
                hostnames,
            }],
            ..config::Route::default()
        };
        sites
            .entries
            .insert(VALIDATION_LISTENER.into(), Arc::new(Entry::Route(reserved)));
        secure.extend(passed);
        for (id, plan) in all {
            for (host, route) in &mut plan.routes {
                let access = owners.access(host, &id.key.namespace);
                if route.is_www_redirect && (access != Access::Owner || served.contains(host)) {
                    continue;
                }
                // Where it has no wider rule of its own to block, an excess would only block other namespaces.
                if plan.is_too_large
                    && (access == Access::Guest || host.is_empty())
                    && !open.contains(&(Arc::clone(&id.key.namespace), host.clone()))
                {
                    continue;
                }
                if access == Access::Denied {
                    sites.warn(id, "HostNotShared", || owners.denial(host, &id.key.namespace));
                    continue;
                }
                if access == Access::Guest && route.is_passthrough {
                    sites.warn_foreign(id, "HostNotOwned", host, owners, "ssl-passthrough has no effect");
                }
                let aliases = aliases.get(host).map(Vec::as_slice).unwrap_or_default();
                if plan.checks_certificate && !route.is_www_redirect {
                    sites.ask_for_certificate(id, host, aliases, access);
                }
                let entry = route.entry(host, aliases, access, secure.contains(host));
                let entry = match &*entry {
                    Entry::Route(unchecked) if route.is_unchecked && certified.contains(host) => {
                        sites.warn(id, "ClientCertificateRequired", || {
                            format!("another Ingress requires client certificates for {host}, so these paths are not served: copy its auth-tls annotations")
                        });
                        blocked(unchecked)
                    }
                    _ => entry,
                };
                sites.entries.insert(Arc::clone(&route.key), entry);
            }
        }
        sites
    }

    fn ask_for_certificate(&mut self, id: &Id, host: &str, aliases: &[String], access: Access) {
        if access == Access::Owner && !host.is_empty() {
            self.client_certificate_hosts.insert(host.to_owned());
            self.client_certificate_hosts.extend(aliases.iter().cloned());
        } else {
            self.warn(id, "HostNotOwned", || {
                "clients send a certificate only for a named host whose owner sets auth-tls-secret".to_owned()
            });
        }
    }

    /// Returns the aliases of each host. They apply to all its Ingresses, so that none leads past a guarded path.
    fn aliases(
        &mut self,
        all: &[(&Id, &mut IngressPlan)],
        served: &BTreeSet<String>,
        passed: &BTreeSet<String>,
        owners: &Owners,
    ) -> BTreeMap<String, Vec<String>> {
        let mut by_host: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (id, plan) in all {
            let Some((host, names)) = &plan.aliases else { continue };
            let is_own = |name: &str| owners.access(name, &id.key.namespace) == Access::Owner;
            if is_own(host) && !passed.contains(host) {
                let free = names.iter().filter(|name| is_own(name) && !served.contains(*name));
                by_host.entry(host.clone()).or_insert_with(|| free.cloned().collect());
            }
            if let Some(name) = names
                .iter()
                .find(|name| by_host.get(host).is_none_or(|used| !used.contains(name)))
            {
                self.warn(id, "AliasNotServed", || {
                    format!("{name} is no alias of {host}: it has rules of its own, another namespace owns one of them, or the host has older aliases or ssl-passthrough")
                });
            }
        }
        by_host
    }

    fn warn(&mut self, id: &Id, reason: &'static str, message: impl FnOnce() -> String) {
        let warnings = self.warnings.entry(id.clone()).or_default();
        if warnings.iter().all(|known| known.reason != reason) {
            warnings.push(Problem::new(reason, message()));
        }
    }

    fn warn_foreign(&mut self, id: &Id, reason: &'static str, host: &str, owners: &Owners, effect: &str) {
        self.warn(id, reason, || {
            let owner = owners.namespace_of(host).unwrap_or_default();
            format!(
                "{host} belongs to the namespace {owner}, so {effect}: ask its owner to list this namespace in {SHARE}"
            )
        });
    }

    /// Adds the certificates and the HTTPS listener. Returns the hosts with rules that have a `tls` section.
    fn certificates(&mut self, all: &[(&Id, &mut IngressPlan)], owners: &Owners) -> BTreeSet<String> {
        let mut supply = Supply::default();
        for (id, plan) in all {
            let namespace = &*id.key.namespace;
            for (tls, name) in plan
                .tls
                .iter()
                .flat_map(|tls| tls.names.iter().map(move |name| (tls, name.as_str())))
            {
                let is_wildcard = name.starts_with('*');
                if is_wildcard {
                    add(
                        supply.wildcards.entry(name).or_default().entry(namespace).or_default(),
                        tls,
                    );
                }
                if owners.access(name, namespace) == Access::Owner {
                    add(supply.permitted.entry(name).or_default(), tls);
                } else if !is_wildcard && tls.has_secret {
                    self.warn_foreign(
                        id,
                        "HostNotOwned",
                        name,
                        owners,
                        "this Ingress gets and supplies no certificate for it",
                    );
                }
            }
        }
        let is_covered = |host: &&str| {
            !host.starts_with('*')
                && wildcard_of(host).is_some_and(|wildcard| supply.wildcards.contains_key(wildcard.as_str()))
        };
        let covered: BTreeSet<&str> = owners.all().map(|(host, _)| host).filter(is_covered).collect();
        self.warn_unused_wildcards(all, &supply, &covered, owners);
        let mut references: BTreeMap<(usize, &config::Key), Vec<String>> = BTreeMap::new();
        for name in BTreeSet::from_iter(supply.permitted.keys().chain(&covered)) {
            let sections = match covered.contains(name) {
                true => supply.of(name, owners),
                false => supply.permitted[name].clone(),
            };
            for (rank, (key, entry)) in sections
                .into_iter()
                .filter_map(|tls| tls.certificate.as_ref())
                .enumerate()
            {
                references.entry((rank, key)).or_default().push((*name).to_owned());
                self.entries.insert(Arc::clone(key), Arc::clone(entry));
            }
        }
        let reference = |((_, key), hosts): ((usize, &config::Key), _)| CertificateRef {
            key: Arc::clone(key),
            hosts,
        };
        let mut certificates: Vec<_> = references.into_iter().map(reference).collect();
        if !covered.is_empty() {
            let hosts = covered.into_iter().map(str::to_owned).collect();
            certificates.push(CertificateRef {
                key: SELF_SIGNED_KEY.into(),
                hosts,
            });
        }
        self.listeners.push(config::Listener {
            id: HTTPS_LISTENER.into(),
            hostname: None,
            mode: Mode::Https,
            certificates,
        });
        let hosts = all.iter().flat_map(|(_, plan)| plan.routes.keys());
        hosts
            .filter(|host| !supply.of(host, owners).is_empty())
            .cloned()
            .collect()
    }

    /// Warns the Ingresses whose wildcard certificate covers another namespace's host that has no certificate.
    fn warn_unused_wildcards(
        &mut self,
        all: &[(&Id, &mut IngressPlan)],
        supply: &Supply<'_>,
        covered: &BTreeSet<&str>,
        owners: &Owners,
    ) {
        let served: BTreeSet<&str> = all
            .iter()
            .flat_map(|(_, plan)| plan.routes.keys())
            .map(String::as_str)
            .collect();
        let is_bare = |host: &&&str| supply.of(host, owners).iter().all(|tls| tls.certificate.is_none());
        let bare = covered.intersection(&served).filter(is_bare);
        let bare: BTreeMap<String, &str> = bare.filter_map(|host| Some((wildcard_of(host)?, *host))).collect();
        for (id, plan) in all.iter().filter(|_| !bare.is_empty()) {
            let usable = plan.tls.iter().filter(|tls| tls.certificate.is_some());
            if let Some(host) = usable
                .flat_map(|tls| &tls.names)
                .find_map(|name| bare.get(name.as_str()))
            {
                let effect = "this Ingress's wildcard certificate is not used for it";
                self.warn_foreign(id, "HostNotOwned", host, owners, effect);
            }
        }
    }

    /// Adds the listeners of the `passed` hosts. A wildcard among them gets no name that has rules of its own.
    fn pass_through<'a>(&mut self, served: impl Iterator<Item = &'a String>, passed: &BTreeSet<String>) {
        for host in served.filter(|_| !passed.is_empty()) {
            let (id, mode) = match wildcard_of(host) {
                _ if passed.contains(host) => (passthrough_listener(host), Mode::Passthrough),
                Some(wildcard) if passed.contains(&wildcard) => (HTTPS_LISTENER.into(), Mode::Https),
                _ => continue,
            };
            self.listeners.push(config::Listener {
                id,
                hostname: Some(host.clone()),
                mode,
                certificates: Vec::new(),
            });
        }
    }
}

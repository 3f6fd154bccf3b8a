//! The cluster-wide settings: a ConfigMap in kube-system with the keys of ingress-nginx.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{Edge, Entry, HeaderChanges, Template};

use super::Cluster;
use super::context::certificate_key;
use super::reader::{Constants, Reader, header_names, items, present};
use super::references::{headers_in, key_of};
use super::report::Problem;
use crate::names::SYSTEM;

pub(crate) const CONFIG_MAP: &str = "engenho-gateway";
/// The key that lists the trusted proxies, and its value for all clients.
pub(crate) const PROXIES: &str = "proxy-real-ip-cidr";
pub(crate) const EVERYBODY: &str = "0.0.0.0/0,::/0";
/// The keys that make the gateway believe those proxies.
const PROXY_METHODS: [&str; 3] = ["use-proxy-protocol", "use-forwarded-headers", "enable-real-ip"];
/// The annotation with which a Gateway asks for the PROXY protocol.
pub(crate) const PROXY_PROTOCOL: &str = "engenho.io/proxy-protocol";
/// The text before a key in messages, and before the name of an annotation in [`Globals::auth`].
const SOURCE: &str = "ConfigMap kube-system/engenho-gateway, key ";
pub(crate) const GLOBAL_AUTH: &str = "ConfigMap kube-system/engenho-gateway, key global-";

/// The keys that are defaults for the annotation of the same name.
const DEFAULTS: &str = "allowlist-source-range whitelist-source-range denylist-source-range ssl-redirect \
    force-ssl-redirect proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout proxy-cookie-domain \
    proxy-cookie-path proxy-redirect-from proxy-redirect-to proxy-next-upstream proxy-next-upstream-tries \
    proxy-next-upstream-timeout";
/// The keys that follow `global-auth-`.
const AUTH_KEYS: &str =
    "url method signin signin-redirect-param response-headers request-redirect snippet always-set-cookie";
/// The unsupported keys that restrict access, besides snippets.
const GUARDS: [&str; 4] = [
    "block-user-agents",
    "block-referers",
    "enable-modsecurity",
    "enable-owasp-modsecurity-crs",
];
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge";
const HSTS_MAX_AGE_S: u64 = 31_536_000;

#[derive(Default)]
pub(crate) struct Globals {
    pub edge: Edge,
    /// The entry of [`Edge::default_certificate`].
    pub certificate: Option<Arc<Entry>>,
    /// Values for the annotations that an Ingress lacks.
    pub defaults: Vec<(&'static str, String)>,
    /// The annotations of forward authentication for Ingresses without their own.
    pub auth: BTreeMap<String, String>,
    pub blocked: Option<Vec<String>>,
    /// Beginnings of the paths without a login, and of those without a redirect to HTTPS.
    pub open_paths: Vec<String>,
    pub plain_paths: Vec<String>,
    pub request_headers: Vec<(String, Template)>,
    pub response_headers: HeaderChanges,
    pub limit_status: Option<u16>,
    pub retries_non_idempotent: bool,
    pub allows_cross_namespace: bool,
    pub refuses_external: bool,
    /// The CAs of outside servers, besides the host's.
    pub trusted_ca: Option<Arc<str>>,
    /// True if every client is a trusted proxy only because the grants are not recorded yet.
    pub lacks_proxies: bool,
    /// The routers and proxies that forward to the cluster.
    pub forwarders: Vec<IpAddr>,
    /// The reason that no Ingress is served.
    pub refusal: Option<Problem>,
    /// The reason that clients' addresses are unknown, so that no Ingress with source ranges is served.
    pub proxy_fault: Option<Problem>,
    /// All problems.
    pub warnings: Vec<Problem>,
}

impl Globals {
    pub(crate) fn read(cluster: &dyn Cluster, are_grants_recorded: bool) -> Self {
        let found = cluster.config_map(&Key::new(SYSTEM, CONFIG_MAP));
        let data = found.as_ref().and_then(|found| found.data.as_ref());
        let mut reader = Reader::new(
            data.map(|data| present(data, "")).unwrap_or_default(),
            "InvalidSetting",
            SOURCE,
        );
        let mut globals = Self::default();
        globals.read_proxies(&mut reader, are_grants_recorded);
        globals.proxy_fault = reader.refusals.first().cloned();
        globals.warnings.append(&mut reader.refusals);
        globals.read_access(&mut reader);
        reader.tolerant(|reader| globals.read_others(reader, cluster));
        let mut unsupported = Vec::new();
        for (key, value) in std::mem::take(&mut reader.left) {
            match key.ends_with("-snippet") || GUARDS.contains(&key) && value != "false" {
                true => reader.refuse(key, "it can restrict access, and is not supported: remove it"),
                false => unsupported.push(key),
            }
        }
        globals.refusal = reader.refusals.first().cloned();
        globals
            .warnings
            .extend(reader.refusals.into_iter().chain(reader.ignored));
        if !unsupported.is_empty() {
            let message = format!(
                "these keys of the ConfigMap {SYSTEM}/{CONFIG_MAP} have no effect: {}",
                unsupported.join(", ")
            );
            globals.warnings.push(Problem::new("UnsupportedSetting", message));
        }
        globals
    }

    fn read_proxies(&mut self, reader: &mut Reader<'_>, are_grants_recorded: bool) {
        let [proxy_protocol, forwarded_headers, real_ip] = PROXY_METHODS.map(|name| reader.flag(name) == Some(true));
        let is_full = reader.flag("compute-full-forwarded-for") == Some(true);
        if (proxy_protocol || forwarded_headers || real_ip) && !reader.has(PROXIES) {
            self.lacks_proxies = !are_grants_recorded;
            match are_grants_recorded {
                true => reader.warn(PROXIES, "without it, no proxy is trusted: list the addresses of yours"),
                false => _ = reader.left.insert(PROXIES, EVERYBODY),
            }
        }
        let header = reader
            .token("forwarded-for-header")
            .unwrap_or_else(|| "X-Forwarded-For".to_owned());
        self.edge = Edge {
            trusted_proxies: reader.ranges(PROXIES).unwrap_or_default(),
            proxy_protocol,
            // As in ingress-nginx, the PROXY header alone names the client.
            client_header: ((forwarded_headers || real_ip) && !proxy_protocol).then_some(header),
            forwarded_headers,
            full_forwarded_for: forwarded_headers && is_full,
            ..Edge::default()
        };
    }

    fn read_access(&mut self, reader: &mut Reader<'_>) {
        for name in DEFAULTS.split(' ') {
            self.defaults
                .extend(reader.left.remove(name).map(|value| (name, value.to_owned())));
        }
        for name in AUTH_KEYS.split(' ') {
            let value = reader.left.remove(format!("global-auth-{name}").as_str());
            self.auth
                .extend(value.map(|value| (format!("auth-{name}"), value.to_owned())));
        }
        self.blocked = reader.ranges("block-cidrs");
        let address = |item: &str| {
            item.parse::<IpAddr>()
                .map_err(|_| format!("{item:?} is not an IP address"))
        };
        self.forwarders = reader
            .read("cluster-addresses", |text| items(text).map(address).collect())
            .unwrap_or_default();
        self.open_paths = reader.list("no-auth-locations", CHALLENGE_PATH);
        self.plain_paths = reader.list("no-tls-redirect-locations", CHALLENGE_PATH);
    }

    fn read_others(&mut self, reader: &mut Reader<'_>, cluster: &dyn Cluster) {
        self.allows_cross_namespace = reader.flag("allow-cross-namespace-resources") == Some(true);
        self.retries_non_idempotent = reader.flag("retry-non-idempotent") == Some(true);
        self.refuses_external = match reader.has("disable-svc-external-name") {
            true => reader.flag("disable-svc-external-name") != Some(false),
            false => cluster.is_hardened(),
        };
        self.trusted_ca = reader.read("trusted-ca", |name| cluster.ca_bundle(&key_of(name, SYSTEM)));
        self.limit_status = reader.read("limit-req-status-code", |text| {
            let status = text.parse::<u16>().ok().filter(|status| (400..600).contains(status));
            status.ok_or_else(|| format!("{text:?} is not a status from 400 to 599"))
        });
        self.edge.pause_ms = reader.seconds_as_ms("send-timeout").filter(|ms| *ms > 0);
        let certificate = reader.read("default-ssl-certificate", |name| {
            let secret = key_of(name, SYSTEM);
            Ok((
                certificate_key(&secret),
                Arc::clone(&cluster.certificate(&secret)?.entry),
            ))
        });
        (self.edge.default_certificate, self.certificate) = certificate.unzip();
        let headers = |name: &str| headers_in(cluster, &key_of(name, SYSTEM));
        let sent = reader.read("proxy-set-headers", |name| {
            Constants::default().templates(headers(name)?)
        });
        self.request_headers = sent.unwrap_or_default();
        let added = reader.read("add-headers", |name| match headers(name)? {
            all if all.iter().any(|(_, value)| value.contains('$')) => Err("variables are not supported".to_owned()),
            all => Ok(all),
        });
        self.response_headers.set = added.into_iter().flatten().chain(hsts(reader)).collect();
        self.response_headers.remove = reader.read("hide-headers", header_names).unwrap_or_default();
    }

    /// Returns the settings of the Ingresses' frontends.
    pub(crate) fn ingress_edge(&self, client_certificate_hosts: Vec<String>) -> Option<Box<Edge>> {
        boxed(Edge {
            client_certificate_hosts,
            ..self.edge.clone()
        })
    }

    /// Returns the settings of a Gateway's frontends. Their ports may have other clients than the proxy, so a Gateway
    /// must ask for the PROXY protocol.
    pub(crate) fn gateway_edge(&self, wants_proxy_protocol: bool) -> Option<Box<Edge>> {
        boxed(Edge {
            proxy_protocol: wants_proxy_protocol,
            default_certificate: None,
            ..self.edge.clone()
        })
    }
}

fn boxed(edge: Edge) -> Option<Box<Edge>> {
    (edge != Edge::default()).then(|| Box::new(edge))
}

fn hsts(reader: &mut Reader<'_>) -> Option<(String, String)> {
    // It is on by default in ingress-nginx, so a ConfigMap from there has only the details.
    let has_details = reader.left.keys().any(|key| key.starts_with("hsts-"));
    let mut value = format!("max-age={}", reader.number("hsts-max-age").unwrap_or(HSTS_MAX_AGE_S));
    value.extend((reader.flag("hsts-include-subdomains") != Some(false)).then_some("; includeSubDomains"));
    value.extend((reader.flag("hsts-preload") == Some(true)).then_some("; preload"));
    reader
        .flag("hsts")
        .unwrap_or(has_details)
        .then(|| ("strict-transport-security".to_owned(), value))
}

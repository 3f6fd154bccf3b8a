//! The probes of a cluster's sites and load balancers, at the addresses that its objects report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_apimachinery::json::{at, fields, int, items, optional_text, text, texts};
use serde_json::Value;

use super::{Inventory, containers, host_ports, namespace, program, traefik};
use crate::verify::{Check, Endpoint, Probe};

const TRAEFIK: &str = "traefik";
const NGINX: &str = "ingress-nginx";
/// Replaces the `*` of a wildcard host.
const ANY_LABEL: &str = "engenho-verify";
const NAME_BYTES_MAX: usize = 253;
/// Maximum number of hosts, and of paths, that are taken from one rule.
const RULE_ENTRIES_MAX: usize = 100;

/// A port at which an ingress controller can be reached.
#[derive(Clone)]
pub(super) struct Listener {
    software: &'static str,
    /// The port's name, which for Traefik is that of the entry point.
    name: String,
    /// `None` for a port that is neither the usual one for HTTP nor that for HTTPS.
    is_tls: Option<bool>,
    endpoint: Endpoint,
}

impl Listener {
    fn new(software: &'static str, name: &str, port: i64, endpoint: Endpoint) -> Self {
        let is_tls = match (name, port) {
            ("web" | "http", _) | (_, 80) => Some(false),
            ("websecure" | "https", _) | (_, 443) => Some(true),
            _ => None,
        };
        Self {
            software,
            name: name.to_owned(),
            is_tls,
            endpoint,
        }
    }
}

fn endpoint(host: &str, port: i64) -> Option<Endpoint> {
    // MicroK8s reports loopback, which names no particular machine.
    let is_useless = host.is_empty() || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let port = u16::try_from(port).ok().filter(|port| *port > 0 && !is_useless)?;
    Some(Endpoint(host.chars().take(NAME_BYTES_MAX).collect(), port))
}

pub(super) fn listeners_of_pod(pod: &Value) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for container in containers(&pod["spec"]) {
        let software = match text(&container["image"]) {
            image if program(image).ends_with(TRAEFIK) => TRAEFIK,
            image if image.contains("ingress-nginx/controller") || image.contains("nginx-ingress") => NGINX,
            _ => continue,
        };
        listeners.extend(host_ports(&pod["spec"], container).filter_map(|(name, port)| {
            let endpoint = endpoint(text(&pod["status"]["hostIP"]), port)?;
            Some(Listener::new(software, name, port, endpoint))
        }));
    }
    listeners
}

/// Returns the addresses in the status of a Service or an Ingress, and a Service's external IPs.
pub(super) fn addresses(object: &Value) -> impl Iterator<Item = &str> {
    let entries = items(at(object, "status.loadBalancer.ingress")).iter();
    let reported = entries.filter_map(|entry| optional_text(&entry["ip"]).or(entry["hostname"].as_str()));
    reported.chain(texts(&object["spec"]["externalIPs"]))
}

fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// Returns whether a host is one that a name with an optional wildcard covers.
pub(super) fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => pattern.eq_ignore_ascii_case(host),
    }
}

/// Returns the start of a path or of a regular expression, as far as it can be requested as it is.
fn literal(path: &str) -> String {
    let path = path.trim_start_matches('^').replace("\\.", ".").replace(".*", "*");
    let path = path.replace(".+", "*");
    let is_literal = |char: &char| char.is_ascii_alphanumeric() || "/-._~%:@=,".contains(*char);
    let start: String = path.chars().take_while(is_literal).take(NAME_BYTES_MAX).collect();
    if start.starts_with('/') { start } else { "/".to_owned() }
}

#[derive(Default)]
struct Checks {
    /// By object and target.
    all: BTreeMap<(String, String), Check>,
    /// The load balancers without a ready endpoint, by their TCP ports.
    idle: BTreeMap<Endpoint, String>,
}

impl Checks {
    fn add(&mut self, object: &str, target: String, probe: Probe, endpoints: &[Endpoint]) -> &mut Check {
        let check = self.all.entry((object.to_owned(), target.clone()));
        let check = check.or_insert_with(|| Check::new(object.to_owned(), target, probe));
        check.endpoints.extend(endpoints.iter().cloned());
        check
    }

    fn skip(&mut self, object: &str, target: &str, reason: &str) {
        self.add(object, target.to_owned(), Probe::None(reason.to_owned()), &[]);
    }
}

/// A rule of a route.
#[derive(Default)]
struct Rule {
    hosts: Vec<String>,
    paths: Vec<String>,
    /// The Services behind it.
    backends: Vec<String>,
}

/// The ports of one scheme at which a route is served.
struct Frontend {
    is_tls: bool,
    /// Tells the checks of a further port apart.
    suffix: String,
    endpoints: Vec<Endpoint>,
}

impl Inventory {
    /// Returns the checks of all load balancers and sites, without answers.
    pub(crate) fn checks(&self) -> Vec<Check> {
        let (mut checks, listeners) = (Checks::default(), self.listeners());
        for (name, service) in &self.services {
            self.add_service(&mut checks, name, service);
        }
        for (name, route) in &self.routes {
            match text(&route["kind"]) {
                "Ingress" => self.add_ingress(&mut checks, name, route, &listeners),
                "HTTPRoute" => self.add_http_route(&mut checks, name, route, &listeners),
                "IngressRoute" => self.add_ingress_route(&mut checks, name, route, &listeners),
                _ => checks.skip(name, "its rules", "only routes of HTTP are probed"),
            }
        }
        let mut checks = Vec::from_iter(checks.all.into_values());
        // A limit on their number must not cut off the load balancers.
        let sites = checks.iter().take_while(|check| !check.object.starts_with("Service "));
        let sites = sites.count();
        checks.rotate_left(sites);
        checks
    }

    fn lacks_endpoints(&self, service: &str) -> bool {
        let found = self.services.get(service);
        found.is_some_and(|found| found["spec"]["type"] != "ExternalName") && !self.served.contains(service)
    }

    fn listeners(&self) -> Vec<Listener> {
        let (mut listeners, mut node_ports) = (self.host_listeners.clone(), Vec::new());
        for service in self.services.values() {
            let selects = |software: &&str| {
                fields(&service["spec"]["selector"]).any(|(_, value)| text(value).ends_with(*software))
            };
            let Some(software) = [TRAEFIK, NGINX].into_iter().find(selects) else {
                continue;
            };
            for port in items(&service["spec"]["ports"])
                .iter()
                .filter(|port| protocol(port) == "TCP")
            {
                let listener = |endpoint| Listener::new(software, text(&port["name"]), int(&port["port"]), endpoint);
                listeners.extend(
                    addresses(service)
                        .filter_map(|host| endpoint(host, int(&port["port"])))
                        .map(listener),
                );
                let nodes = self.nodes.iter().filter(|(kind, _)| kind == "InternalIP");
                let endpoints = nodes.filter_map(|(_, host)| endpoint(host, int(&port["nodePort"])));
                node_ports.extend(
                    endpoints
                        .filter(|_| service["spec"]["type"] == "NodePort")
                        .map(listener),
                );
            }
        }
        node_ports.retain(|port| listeners.iter().all(|other| other.software != port.software));
        listeners.extend(node_ports);
        listeners
    }

    fn add_service(&self, checks: &mut Checks, name: &str, service: &Value) {
        if service["spec"]["type"] != "LoadBalancer" && addresses(service).next().is_none() {
            return;
        }
        for port in items(&service["spec"]["ports"]) {
            let (number, protocol) = (int(&port["port"]), protocol(port));
            let probe = match (protocol, number) {
                ("TCP", _) => Probe::Tcp,
                ("UDP", 53) => Probe::Dns,
                ("UDP", _) => Probe::None("UDP is not checked, except for DNS".to_owned()),
                _ => Probe::None(format!("{protocol} is not checked")),
            };
            let endpoints = Vec::from_iter(addresses(service).filter_map(|host| endpoint(host, number)));
            let check = checks.add(
                &format!("Service {name}"),
                format!("{number}/{protocol}"),
                probe,
                &endpoints,
            );
            if self.lacks_endpoints(name) {
                check.idle.insert(name.to_owned());
                let ports = endpoints.into_iter().filter(|_| protocol == "TCP");
                checks.idle.extend(ports.map(|endpoint| (endpoint, name.to_owned())));
            }
        }
    }

    fn add_rule(&self, checks: &mut Checks, object: &str, rule: &Rule, frontend: &Frontend) {
        let backends = rule.backends.iter().filter(|name| self.lacks_endpoints(name));
        let fronts = frontend
            .endpoints
            .iter()
            .filter_map(|endpoint| checks.idle.get(endpoint));
        let idle = BTreeSet::from_iter(backends.chain(fronts).cloned());
        let (scheme, any) = (if frontend.is_tls { "https" } else { "http" }, [String::new()]);
        let or_any = |list: &[String]| {
            Vec::from_iter(
                if list.is_empty() { &any[..] } else { list }
                    .iter()
                    .take(RULE_ENTRIES_MAX)
                    .cloned(),
            )
        };
        if rule.hosts.len().max(rule.paths.len()) > RULE_ENTRIES_MAX {
            checks.skip(object, "further hosts and paths", "a rule has too many");
        }
        for host in or_any(&rule.hosts) {
            let host = host.replacen('*', ANY_LABEL, 1).to_ascii_lowercase();
            let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            if host.len() > NAME_BYTES_MAX || !host.bytes().all(is_valid) {
                checks.skip(object, "a host", "it is no DNS name");
                continue;
            }
            for path in or_any(&rule.paths) {
                let (path, shown) = (literal(&path), if host.is_empty() { "*" } else { &host });
                let target = format!("{scheme}://{shown}{path}{}", frontend.suffix);
                let probe = Probe::Http {
                    is_tls: frontend.is_tls,
                    host: host.clone(),
                    path,
                };
                let check = checks.add(object, target, probe, &frontend.endpoints);
                check.idle.extend(idle.iter().cloned());
            }
        }
    }

    fn add_ingress(&self, checks: &mut Checks, name: &str, ingress: &Value, listeners: &[Listener]) {
        let spec = &ingress["spec"];
        let annotation = &ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"];
        let class = spec["ingressClassName"].as_str().unwrap_or(text(annotation));
        let controller = self.classes.get(class).map_or(class, String::as_str);
        let is_own = |listener: &&Listener| {
            controller.is_empty() || controller.contains(listener.software.trim_start_matches("ingress-"))
        };
        let backend = |backend: &Value| format!("{}/{}", namespace(ingress), text(&backend["service"]["name"]));
        let mut rules = Vec::new();
        for rule in items(&spec["rules"]) {
            let hosts = vec![text(&rule["host"]).to_owned()];
            let paths = items(&rule["http"]["paths"]);
            rules.extend(paths.iter().map(|path| Rule {
                hosts: hosts.clone(),
                paths: vec![text(&path["path"]).to_owned()],
                backends: vec![backend(&path["backend"])],
            }));
            if paths.is_empty() {
                rules.push(Rule {
                    hosts,
                    ..Rule::default()
                });
            }
        }
        if spec["defaultBackend"].is_object() {
            let backends = vec![backend(&spec["defaultBackend"])];
            rules.push(Rule {
                backends,
                ..Rule::default()
            });
        }
        for (is_tls, port) in [(false, 80), (true, 443)] {
            let own = listeners
                .iter()
                .filter(is_own)
                .filter(|listener| listener.is_tls == Some(is_tls));
            let own = Vec::from_iter(own.map(|listener| listener.endpoint.clone()));
            let reported = addresses(ingress).filter_map(|host| endpoint(host, port));
            let mut endpoints = Vec::from_iter(reported.map(|endpoint| published(endpoint, &own)));
            if endpoints.is_empty() {
                endpoints = own;
            }
            let frontend = Frontend {
                is_tls,
                suffix: String::new(),
                endpoints,
            };
            rules
                .iter()
                .for_each(|rule| self.add_rule(checks, name, rule, &frontend));
        }
    }

    fn add_http_route(&self, checks: &mut Checks, name: &str, route: &Value, listeners: &[Listener]) {
        let spec = &route["spec"];
        let target = |reference: &Value| {
            let namespace = reference["namespace"].as_str().unwrap_or(namespace(route));
            format!("{namespace}/{}", text(&reference["name"]))
        };
        let mut is_attached = false;
        for parent in items(&spec["parentRefs"]) {
            let is_gateway = parent["kind"].as_str().is_none_or(|kind| kind == "Gateway");
            let Some(gateway) = self.gateways.get(&target(parent)).filter(|_| is_gateway) else {
                continue;
            };
            for listener in items(&gateway["spec"]["listeners"]) {
                let differs = |wanted: &Value, own: &Value| !wanted.is_null() && wanted != own;
                let hosts = common_hosts(&spec["hostnames"], text(&listener["hostname"]));
                if !matches!(text(&listener["protocol"]), "HTTP" | "HTTPS")
                    || differs(&parent["sectionName"], &listener["name"])
                    || differs(&parent["port"], &listener["port"])
                    || hosts.is_empty()
                {
                    continue;
                }
                is_attached = true;
                let frontend = gateway_frontend(gateway, listener, listeners);
                for rule in items(&spec["rules"]) {
                    let paths = items(&rule["matches"])
                        .iter()
                        .map(|one| text(&one["path"]["value"]).to_owned());
                    let rule = Rule {
                        hosts: hosts.clone(),
                        paths: paths.collect(),
                        backends: items(&rule["backendRefs"]).iter().map(target).collect(),
                    };
                    self.add_rule(checks, name, &rule, &frontend);
                }
            }
        }
        if !is_attached {
            checks.skip(name, "its rules", "no Gateway has a listener for it");
        }
    }

    fn add_ingress_route(&self, checks: &mut Checks, name: &str, route: &Value, listeners: &[Listener]) {
        let spec = &route["spec"];
        let endpoints = |is_wanted: &dyn Fn(&Listener) -> bool| {
            let own = listeners
                .iter()
                .filter(|listener| listener.software == TRAEFIK && is_wanted(listener));
            Vec::from_iter(own.map(|listener| listener.endpoint.clone()))
        };
        let is_usual = |entry: &str| {
            matches!(entry, "web" | "websecure")
                || !endpoints(&|one| one.name == entry && one.is_tls.is_some()).is_empty()
        };
        let mut frontends = Vec::new();
        if items(&spec["entryPoints"]).is_empty() || texts(&spec["entryPoints"]).any(is_usual) {
            // Both schemes, because a site that is only on one must stay so.
            frontends.extend([false, true].map(|is_tls| Frontend {
                is_tls,
                suffix: String::new(),
                endpoints: endpoints(&|listener| listener.is_tls == Some(is_tls)),
            }));
        }
        for entry in texts(&spec["entryPoints"]).filter(|entry| !is_usual(entry)) {
            let (suffix, endpoints) = (
                format!(" at {entry:.40}"),
                endpoints(&|listener| listener.name == entry),
            );
            match endpoints.is_empty() {
                true => checks.skip(
                    name,
                    &format!("its rules{suffix}"),
                    "no Service or pod publishes that entry point",
                ),
                false => frontends.push(Frontend {
                    is_tls: spec["tls"].is_object(),
                    suffix,
                    endpoints,
                }),
            }
        }
        for rule in items(&spec["routes"]) {
            let found = traefik::matchers(text(&rule["match"]));
            if found.has_host_pattern {
                checks.skip(
                    name,
                    "HostRegexp",
                    "hosts that a regular expression matches are not probed",
                );
                if found.hosts.is_empty() {
                    continue;
                }
            }
            let backends = items(&rule["services"]).iter().map(|service| {
                let namespace = service["namespace"].as_str().unwrap_or(namespace(route));
                format!("{namespace}/{}", text(&service["name"]))
            });
            let rule = Rule {
                hosts: found.hosts,
                paths: found.paths,
                backends: backends.collect(),
            };
            frontends
                .iter()
                .for_each(|frontend| self.add_rule(checks, name, &rule, frontend));
        }
    }
}

/// Returns the port at which a controller publishes a scheme on the address of `nominal`.
fn published(nominal: Endpoint, own: &[Endpoint]) -> Endpoint {
    match own.iter().find(|endpoint| endpoint.0 == nominal.0) {
        Some(endpoint) if !own.contains(&nominal) => endpoint.clone(),
        _ => nominal,
    }
}

fn gateway_frontend(gateway: &Value, listener: &Value, listeners: &[Listener]) -> Frontend {
    let (is_tls, port) = (listener["protocol"] == "HTTPS", int(&listener["port"]));
    // The listeners of Traefik's Gateways have the ports of its pods.
    let is_traefik = text(&gateway["spec"]["gatewayClassName"]).contains(TRAEFIK);
    let own = listeners
        .iter()
        .filter(|own| is_traefik && own.software == TRAEFIK && own.is_tls == Some(is_tls));
    let own = Vec::from_iter(own.map(|own| own.endpoint.clone()));
    let reported = items(&gateway["status"]["addresses"]).iter();
    let reported = reported.filter_map(|address| endpoint(text(&address["value"]), port));
    let endpoints = Vec::from_iter(reported.map(|endpoint| published(endpoint, &own)));
    Frontend {
        is_tls,
        suffix: String::new(),
        endpoints: if endpoints.is_empty() { own } else { endpoints },
    }
}

/// Returns the hosts that both a route and a listener match. An empty one stands for any.
fn common_hosts(of_route: &Value, of_listener: &str) -> Vec<String> {
    if items(of_route).is_empty() {
        return vec![of_listener.to_owned()];
    }
    let common = texts(of_route).filter_map(|host| match of_listener.is_empty() || covers(of_listener, host) {
        true => Some(host),
        false => covers(host, of_listener).then_some(of_listener),
    });
    common.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn pattern_is_cut_before_its_first_operator() {
        let patterns = [
            "",
            "/api(/|$)(.*)",
            "^/a\\.txt$",
            "/app/.*",
            "/{id:[0-9]+}",
            "/.well-known",
            "x",
        ];
        assert_eq!(
            patterns.map(literal),
            ["/", "/api", "/a.txt", "/app/", "/", "/.well-known", "/"]
        );
    }

    proptest! {
        #[test]
        fn any_path_becomes_a_request_target(path in "(?s)/?.{0,300}") {
            let target = literal(&path);
            prop_assert!(target.starts_with('/') && target.len() <= NAME_BYTES_MAX);
            prop_assert!(target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'?'));
        }
    }
}

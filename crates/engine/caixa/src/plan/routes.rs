//! The gateway configuration that enforces HTTP contracts and traffic policies.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_apimachinery::json::{items, text, texts};
use engenho_gateway_config::{
    Attachment, Backend, BackendRef, CONTRACT_PREFIX, Entries, Entry, Interception, Key, Match, PathMatch, Route, Rule,
    TrafficPolicy,
};
use serde_json::Value;

use super::application::closure;
use super::spec::{Caixa, Policies, millis, rate};
use super::{MAIN, Namespace, NodeTraffic, OwnedKind, is_deleting, true_condition};

/// One segment of a normalised path. It has no escaped slash or backslash, which a backend might read as a separator.
const SEGMENT: &str = r"(?:[^/%\\]|%[^25].|%2[^F]|%5[^C])+";

/// Compiles a contract's `endpoint`. Returns `None` if it is invalid.
pub(crate) fn path_match(endpoint: &str) -> Option<PathMatch> {
    let (fixed, rest) = endpoint
        .strip_suffix("/*")
        .map_or((endpoint, ""), |fixed| (fixed, "(?:/.*)?"));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~:@!$&'()+,;=".contains(&byte);
    if !endpoint.starts_with('/')
        || endpoint.contains("//")
        || !fixed.bytes().all(is_plain)
        || fixed.split('/').any(|part| matches!(part, "." | ".."))
    {
        return None;
    }
    let parts: Vec<String> = fixed
        .split('/')
        .map(|part| {
            if part.starts_with(':') {
                SEGMENT.to_owned()
            } else {
                regex::escape(part)
            }
        })
        .collect();
    Some(PathMatch::Regex {
        pattern: parts.join("/") + rest,
        rank: endpoint.len(),
    })
}

fn insert(entries: &mut Entries, name: &str, entry: Entry) -> Key {
    let key = Key::from(format!("{CONTRACT_PREFIX}{name}"));
    entries.insert(Arc::clone(&key), Arc::new(entry));
    key
}

/// Parses the policies, for a route that is not named yet.
fn traffic_policy(policies: &Policies) -> TrafficPolicy {
    TrafficPolicy {
        route: String::new(),
        timeout_ms: policies.timeout.as_deref().and_then(millis),
        retries: policies.retries.unwrap_or(0),
        rate_limit: policies.rate_limit.as_deref().and_then(rate),
        circuit_breaker: policies
            .circuit_breaker
            .as_ref()
            .and_then(|breaker| Some((breaker.max_failures, millis(&breaker.window)?))),
    }
}

fn add_policy(entries: &mut Entries, route: &str, policy: &TrafficPolicy) {
    let policy = TrafficPolicy {
        route: route.to_owned(),
        ..policy.clone()
    };
    insert(entries, &format!("policy/{route}"), Entry::Policy(policy));
}

/// Adds the entries of one Aplicacao.
pub(crate) fn add(entries: &mut Entries, application: &Caixa, namespace: &Namespace, nodes: &[NodeTraffic]) {
    let (spec, name) = (&application.spec.application, application.name());
    let policy = traffic_policy(&spec.politicas);
    if !namespace.owned(application, OwnedKind::HTTPRoute, name).is_null() {
        add_policy(
            entries,
            &format!("HTTPRoute/{}/{name}", application.namespace()),
            &policy,
        );
    }
    let mut pairs: BTreeMap<(&str, &str), Vec<Match>> = BTreeMap::new();
    for contract in spec
        .contratos
        .iter()
        .filter(|contract| contract.is_http() && closure(application, contract, namespace, nodes).is_none())
    {
        let path = contract
            .endpoint
            .as_deref()
            .map_or(Some(PathMatch::default()), path_match);
        pairs.entry(contract.ends()).or_default().extend(path.map(|path| Match {
            path,
            ..Match::default()
        }));
    }
    // The pods of a member are read once, however many contracts it has.
    let (mut callees, mut callers) = (BTreeMap::new(), BTreeMap::new());
    for ((de, para), matches) in pairs {
        let Some(callee) = namespace.named(para) else { continue };
        let service = &namespace.owned(callee, OwnedKind::Service, para)["spec"];
        let (port, route) = (
            &service["ports"][0],
            format!("Contract/{}/{de}/{para}", application.namespace()),
        );
        let backend = callees.entry(para).or_insert_with(|| {
            let backend = Backend {
                endpoints: endpoints(para, namespace),
                http2: Backend::is_http2(text(&port["appProtocol"])),
                ..Backend::default()
            };
            insert(
                entries,
                &format!("backend/{}/{para}", application.namespace()),
                Entry::Backend(backend),
            )
        });
        let sources = callers
            .entry(de)
            .or_insert_with(|| Vec::from_iter(namespace.pods(de).flat_map(addresses)));
        let interception = Interception {
            sources: sources.clone(),
            destinations: texts(&service["clusterIPs"])
                .filter_map(|ip| socket(ip.parse().ok()?, &port["port"]))
                .collect(),
        };
        let listener = insert(
            entries,
            &format!("interception/{route}"),
            Entry::Interception(interception),
        );
        add_policy(entries, &route, &policy);
        let backends = vec![BackendRef {
            key: Some(Arc::clone(backend)),
            weight: 1,
            filters: Vec::new(),
        }];
        let entry = Route {
            name: route.clone(),
            created: 0,
            attachments: vec![Attachment {
                listener,
                hostnames: Vec::new(),
            }],
            rules: vec![Rule {
                matches,
                backends,
                ..Rule::default()
            }],
        };
        insert(entries, &format!("route/{route}"), Entry::Route(entry));
    }
}

fn socket(address: IpAddr, port: &Value) -> Option<SocketAddr> {
    Some(SocketAddr::new(address, port.as_u64()?.try_into().ok()?))
}

/// Returns a pod's addresses. A node writes them, so those that would lead to the proxy's own host are left out.
fn addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    let is_link_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let all = items(&pod["status"]["podIPs"])
        .iter()
        .filter_map(|one| Some(text(&one["ip"]).parse::<IpAddr>().ok()?.to_canonical()));
    all.filter(move |address| !address.is_loopback() && !address.is_unspecified() && !is_link_local(address))
}

/// Returns a Servico's ready pods. As for a Service, terminating ones serve only if there is no other.
fn endpoints(name: &str, namespace: &Namespace) -> Vec<SocketAddr> {
    let (ending, staying): (Vec<_>, Vec<_>) = namespace
        .pods(name)
        .filter(|pod| true_condition(pod, "Ready").is_some())
        .partition(|pod| is_deleting(pod));
    let endpoint = |pod: &Value| {
        let mut ports = items(&pod["spec"]["containers"])
            .iter()
            .flat_map(|container| items(&container["ports"]));
        socket(
            addresses(pod).next()?,
            &ports.find(|port| port["name"] == MAIN)?["containerPort"],
        )
    };
    if staying.is_empty() { ending } else { staying }
        .into_iter()
        .filter_map(endpoint)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_match_whole_paths() {
        for (endpoint, accepted, refused) in [
            ("/a.b", "/a.b", "/aXb /a.b/ /a.b/c /a.bc"),
            ("/p/:id", "/p/7 /p/a%20b", r"/p /p/ /p/7/x /p/7%2Fx /p/7%5Cx /p/7\x"),
            ("/p/*", "/p /p/ /p/a/b", "/pa /"),
            ("/*", "/ /a", "a"),
        ] {
            let Some(PathMatch::Regex { pattern, .. }) = path_match(endpoint) else {
                panic!("{endpoint}")
            };
            let regex = engenho_gateway_config::compile_regex(&pattern).unwrap();
            let matched: Vec<_> = accepted
                .split(' ')
                .chain(refused.split(' '))
                .filter(|path| regex.is_match(path.as_bytes()))
                .collect();
            assert_eq!(matched.join(" "), accepted);
        }
        for invalid in ["", "a", "/a?b", "/a/*/b", "/a/../b", "//a", "/{id}"] {
            assert_eq!(path_match(invalid), None, "{invalid}");
        }
    }
}

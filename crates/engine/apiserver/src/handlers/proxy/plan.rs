//! Backend selection for the `proxy` subresource, as pure functions of the stored Pod, Service or Node.

use std::net::IpAddr;

use engenho_apimachinery::json::{int, items, text};
use engenho_apimachinery::nodes::FAKE_LABEL;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;

use crate::outbound::webhook_client::clean;
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;

/// Default kubelet port.
const KUBELET_PORT: u16 = 10_250;
/// Node address types, in order of preference.
const NODE_ADDRESSES: [&str; 3] = ["InternalIP", "ExternalIP", "Hostname"];
/// Characters that are percent-encoded in a path.
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Returns whether a request is for the `proxy` subresource of a pod, service or node.
pub(crate) fn is_proxied(info: &RequestInfo) -> bool {
    let served = matches!(info.resource.as_str(), "pods" | "services" | "nodes");
    served && info.group.is_empty() && info.subresource == "proxy" && !info.path_name.is_empty()
}

/// The object name in a proxy path: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`. Scheme and port may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProxyTarget<'a> {
    /// The whole path segment.
    pub id: &'a str,
    /// True for HTTPS.
    pub tls: bool,
    /// The object's name.
    pub name: &'a str,
    /// Port number or name.
    pub port: &'a str,
}

impl<'a> ProxyTarget<'a> {
    /// Parses a path segment. `kind` appears in the error message.
    pub(crate) fn read(id: &'a str, kind: &str) -> Result<Self, Status> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => ("", "", ""),
        };
        if name.is_empty() || !matches!(scheme, "" | "http" | "https") {
            return Err(Status::bad_request(format!("invalid {kind} request {id:?}")));
        }
        Ok(Self {
            id,
            tls: scheme == "https",
            name,
            port,
        })
    }

    fn at(&self, host: &str, port: u16) -> Backend {
        Backend {
            host: host.to_owned(),
            port,
            tls: self.tls,
            kubelet: None,
        }
    }

    /// Returns the port number for a pod or node.
    fn number(&self) -> Result<u16, Status> {
        match self.port {
            "" if self.tls => Ok(443),
            "https" => Ok(443),
            "" | "http" => Ok(80),
            port => port.parse().map_err(|_| {
                let message = format!("error trying to reach service: dial tcp: lookup tcp/{port}: unknown port");
                Status::service_unavailable(&message)
            }),
        }
    }
}

/// Address of a proxy backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Backend {
    /// IP address, or a node's host name.
    pub host: String,
    /// The port.
    pub port: u16,
    /// True for HTTPS.
    pub tls: bool,
    /// Name of the node if the backend is its kubelet, which requires a client certificate.
    pub kubelet: Option<String>,
}

fn refused() -> Status {
    Status::bad_request("address not allowed")
}

/// Returns whether requests may be proxied to an address: never to loopback, link-local, multicast, broadcast or
/// unspecified ones.
pub(crate) fn is_allowed(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            !(ip.is_unspecified() || ip.is_broadcast() || ip.is_loopback() || ip.is_multicast() || ip.is_link_local())
        }
        IpAddr::V6(ip) => !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || ip.is_unicast_link_local()),
    }
}

fn is_allowed_text(ip: &str) -> bool {
    ip.parse().is_ok_and(is_allowed)
}

fn pod_ips(pod: &Value) -> impl Iterator<Item = &str> {
    let all = items(&pod["status"]["podIPs"]).iter().map(|ip| text(&ip["ip"]));
    all.chain([text(&pod["status"]["podIP"])]).filter(|ip| !ip.is_empty())
}

/// Returns a pod's IP with the requested port, or else with its first container port.
pub(crate) fn pod(pod: &Value, wanted: &ProxyTarget<'_>) -> Result<Backend, Status> {
    let named = items(&pod["spec"]["containers"])
        .iter()
        .find_map(|container| items(&container["ports"]).first())
        .and_then(|port| u16::try_from(int(&port["containerPort"])).ok());
    let ip = pod_ips(pod)
        .next()
        .filter(|ip| is_allowed_text(ip))
        .ok_or_else(refused)?;
    let port = match named {
        Some(port) if wanted.port.is_empty() => port,
        _ => wanted.number()?,
    };
    Ok(wanted.at(ip, port))
}

/// Returns a node's kubelet, or another port of the node. If the host is a name, the caller must check its addresses.
pub(crate) fn node(node: &Value, wanted: &ProxyTarget<'_>) -> Result<Backend, Status> {
    // Its address is made up, and may belong to a stranger.
    if node["metadata"]["labels"][FAKE_LABEL] == "true" {
        let name = wanted.name;
        return Err(Status::bad_request(format!(
            "node {name} is simulated: it has no kubelet, and its pods run no container"
        )));
    }
    let addresses = items(&node["status"]["addresses"]);
    let of = |kind: &&str| addresses.iter().find(|address| address["type"] == **kind);
    let host = NODE_ADDRESSES
        .iter()
        .find_map(of)
        .map(|address| text(&address["address"]));
    let Some(host) = host.filter(|host| !host.is_empty()) else {
        let known = addresses.iter();
        let known = known.map(|one| format!("{{{} {}}}", text(&one["type"]), text(&one["address"])));
        let known = known.collect::<Vec<_>>().join(" ");
        let message = format!("no preferred addresses found; known addresses: [{known}]");
        return Err(Status::untyped(message));
    };
    let port = int(&node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]);
    let port = u16::try_from(port)
        .ok()
        .filter(|port| *port > 0)
        .unwrap_or(KUBELET_PORT);
    if wanted.port.is_empty() || wanted.port == port.to_string() {
        return Ok(Backend {
            tls: true,
            kubelet: Some(wanted.name.to_owned()),
            ..wanted.at(host, port)
        });
    }
    Ok(wanted.at(host, wanted.number()?))
}

/// Returns the name of the requested Service port. Resolving a port number needs the Service.
pub(crate) fn port_name<'a>(service: Option<&'a Value>, wanted: &ProxyTarget<'a>) -> Result<&'a str, Status> {
    let (Ok(number), Some(service)) = (wanted.port.parse::<i64>(), service) else {
        return Ok(wanted.port);
    };
    let mut ports = items(&service["spec"]["ports"]).iter();
    let found = ports.find(|port| int(&port["port"]) == number);
    found.map(|port| text(&port["name"])).ok_or_else(|| {
        let message = format!("no service port {number} found for service {:?}", wanted.name);
        Status::service_unavailable(&message)
    })
}

/// A ready endpoint of a Service, and the pod that must own it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// IP address.
    pub ip: String,
    /// Port number.
    pub port: u16,
    /// Name of the pod.
    pub pod: String,
}

impl Endpoint {
    fn read(ip: &Value, port: u16, target: &Value, namespace: &str) -> Option<Self> {
        // Manually created endpoints could point anywhere, so require a target in the same namespace.
        let behind = target.is_object() && text(&target["namespace"]) == namespace;
        (behind && is_allowed_text(text(ip))).then(|| Self {
            ip: text(ip).to_owned(),
            port,
            pod: text(&target["name"]).to_owned(),
        })
    }

    /// Returns whether the pod has this endpoint's IP.
    pub(crate) fn is_of(&self, pod: &Value) -> bool {
        pod_ips(pod).any(|ip| ip == self.ip)
    }
}

fn port_of(ports: &Value, name: &str) -> Option<u16> {
    let port = items(ports).iter().find(|port| text(&port["name"]) == name)?;
    u16::try_from(int(&port["port"])).ok()
}

/// Returns a Service's ready endpoints for a port: from its EndpointSlices, or from its Endpoints if it has none.
pub(crate) fn endpoints(slices: &[Value], endpoints: Option<&Value>, namespace: &str, port: &str) -> Vec<Endpoint> {
    let mut found = Vec::new();
    for slice in slices {
        let Some(port) = port_of(&slice["ports"], port) else {
            continue;
        };
        let ready = items(&slice["endpoints"])
            .iter()
            .filter(|endpoint| endpoint["conditions"]["ready"] != false);
        found.extend(
            ready.filter_map(|endpoint| {
                Endpoint::read(&endpoint["addresses"][0], port, &endpoint["targetRef"], namespace)
            }),
        );
    }
    if !slices.is_empty() {
        return found;
    }
    for subset in endpoints
        .map(|endpoints| items(&endpoints["subsets"]))
        .unwrap_or_default()
    {
        let Some(port) = port_of(&subset["ports"], port) else {
            continue;
        };
        let addresses = items(&subset["addresses"]).iter();
        found.extend(addresses.filter_map(|one| Endpoint::read(&one["ip"], port, &one["targetRef"], namespace)));
    }
    found
}

/// Returns the decoded backend path, the part after `/proxy`. Empty if not even a slash follows.
pub(crate) fn path_below(info: &RequestInfo) -> String {
    let mut path = info.rest.join("/");
    if !path.is_empty() && !path.starts_with('/') {
        path.insert(0, '/');
    }
    if info.path.ends_with('/') && !path.ends_with('/') {
        path.push('/');
    }
    if path.is_empty() {
        return path;
    }
    let mut cleaned = clean(&path);
    if path.ends_with('/') && !cleaned.ends_with('/') {
        cleaned.push('/');
    }
    cleaned
}

/// Returns the decoded part of the request path that precedes the backend path.
pub(crate) fn prefix(info: &RequestInfo) -> String {
    let whole = percent_decode_str(&info.path).decode_utf8_lossy().into_owned();
    match whole.strip_suffix(&path_below(info)) {
        Some(before) => before.to_owned(),
        None => whole,
    }
}

/// Percent-encodes a path.
pub(crate) fn escape(path: &str) -> String {
    if path.is_empty() {
        return "/".to_owned();
    }
    utf8_percent_encode(path, PATH).to_string()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

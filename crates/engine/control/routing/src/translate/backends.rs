//! Backends: ports of Services, and their endpoints.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{self as config, Backend, BackendTls, Entry, External};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::budget::Meter;
use super::context::Context;
use super::report::Problem;
use super::{Cluster, guards};

/// Ports and annotations of a Service that are searched without a charge.
const FREE_ITEMS: usize = 64;
/// Charge for a backend, and for each of its endpoints and slices.
const BACKEND_BYTES: usize = 512;
const ENDPOINT_BYTES: usize = 64;

/// One port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackendId {
    pub service: Key,
    /// Empty if it is the only port and has no name.
    pub port_name: String,
    /// The host and port of a server outside the cluster. The Service has no name if a URL names that server.
    pub external: Option<(String, u16)>,
    pub verification: Option<Verification>,
    /// The namespace for which an outside server goes unverified only because the grants are not recorded yet.
    pub lacks_grant: Option<Arc<str>>,
}

/// The check of a backend's certificate for an Ingress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Verification {
    digest: String,
    hostname: Arc<str>,
    ca_pem: Arc<str>,
    system_roots: bool,
}

impl Verification {
    pub(crate) fn new(hostname: &str, ca_pem: &str, system_roots: bool) -> Self {
        Self {
            digest: blake3::hash(
                format!("{hostname}\n{ca_pem}{}", if system_roots { "\nsystem" } else { "" }).as_bytes(),
            )
            .to_hex()
            .to_string(),
            hostname: hostname.into(),
            ca_pem: ca_pem.into(),
            system_roots,
        }
    }

    pub(crate) fn tls(&self) -> BackendTls {
        BackendTls {
            hostname: self.hostname.to_string(),
            ca_pem: self.ca_pem.to_string(),
            system_roots: self.system_roots,
            ..BackendTls::default()
        }
    }
}

impl BackendId {
    pub(crate) fn new(service: Key, port_name: String) -> Self {
        Self {
            service,
            port_name,
            external: None,
            verification: None,
            lacks_grant: None,
        }
    }

    pub(crate) fn key(&self) -> config::Key {
        let mut key = format!("backend/{}/{}", self.service, self.port_name);
        key.extend(self.external.iter().map(|(host, port)| format!("/{host}:{port}")));
        key.extend(self.verification.iter().map(|check| format!("/{}", check.digest)));
        key.into()
    }
}

/// A reference to a port.
#[derive(Clone, Copy)]
pub(crate) enum Port<'a> {
    Number(i32),
    Name(&'a str),
}

/// Finds the port of a Service with endpoints. `protocol` is `TCP` or `UDP`.
pub(crate) fn resolve(
    cluster: &dyn Cluster,
    service: Key,
    port: Port<'_>,
    protocol: &str,
    meter: &Meter,
) -> Result<BackendId, Problem> {
    let id = resolve_any(cluster, service, port, protocol, meter)?;
    if id.external.is_some() {
        let service = id.service;
        let message =
            format!("the Service {service} has the type ExternalName: use a Service with an EndpointSlice instead");
        return Err(Problem::new("UnsupportedValue", message));
    }
    Ok(id)
}

/// Finds the port of a Service of any type.
pub(crate) fn resolve_any(
    cluster: &dyn Cluster,
    service: Key,
    port: Port<'_>,
    protocol: &str,
    meter: &Meter,
) -> Result<BackendId, Problem> {
    let found = cluster.service(&service);
    let Some(spec) = found.as_ref().and_then(|found| found.spec.as_ref()) else {
        return Err(Problem::new(
            "BackendNotFound",
            format!("the Service {service} does not exist"),
        ));
    };
    let annotations = found.as_ref().and_then(|found| found.metadata.annotations.as_ref());
    let items = spec.ports.as_ref().map_or(0, Vec::len) + annotations.map_or(0, |all| all.len());
    if !meter.work(items.saturating_sub(FREE_ITEMS)) {
        return Err(Problem::new(
            "TooLarge",
            format!("the Service {service} has too many ports"),
        ));
    }
    // Kong, HAProxy and others also take their settings from a backend's Service.
    let of_controllers = annotations.filter(|all| all.keys().any(|key| guards::is_of_controller(key)));
    let searched = of_controllers
        .into_iter()
        .flatten()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>();
    if let Some(all) = of_controllers.filter(|_| meter.work(searched / 16))
        && let Some((_, problem)) = guards::refusals(all).find(|(key, _)| guards::is_of_controller(key))
    {
        return Err(Problem::new(
            problem.reason,
            format!("on the Service {service}, {}", problem.message),
        ));
    }
    let mut ports = spec
        .ports
        .iter()
        .flatten()
        .filter(|own| own.protocol.as_deref().unwrap_or("TCP") == protocol);
    let (found, wanted) = match port {
        Port::Number(number) => (ports.find(|own| own.port == number), number.to_string()),
        Port::Name(name) => (ports.find(|own| own.name.as_deref() == Some(name)), name.to_owned()),
    };
    let missing = || {
        Problem::new(
            "BackendNotFound",
            format!("the Service {service} has no {protocol} port {wanted}"),
        )
    };
    let port_name = found.map(|own| own.name.clone().unwrap_or_default());
    if spec.type_.as_deref() != Some("ExternalName") {
        let port_name = port_name.ok_or_else(missing)?;
        return Ok(BackendId::new(service, port_name));
    }
    // As in ingress-nginx, such a Service need not list the port, and a `targetPort` applies.
    let number = match (found.map(|own| (own.port, own.target_port.as_ref())), port) {
        (Some((_, Some(IntOrString::Int(target)))), _) if *target > 0 => *target,
        (Some((number, _)), _) | (None, Port::Number(number)) => number,
        (None, Port::Name(_)) => return Err(missing()),
    };
    let number = u16::try_from(number).map_err(|_| missing())?;
    Ok(BackendId {
        external: Some((spec.external_name.clone().unwrap_or_default(), number)),
        ..BackendId::new(service, port_name.unwrap_or_default())
    })
}

/// Returns the charge for one backend of a Service. It covers the search through all its slices.
pub(crate) fn endpoint_bytes(service: &Key, cluster: &dyn Cluster) -> usize {
    let slices = cluster.endpoint_slices(service);
    BACKEND_BYTES
        + slices
            .iter()
            .map(|slice| (1 + slice.endpoints.as_ref().map_or(0, Vec::len)) * ENDPOINT_BYTES)
            .sum::<usize>()
}

/// Returns the entry of a backend. Without a ready endpoint, it uses those that are terminating but still serve.
pub(crate) fn entry(id: &BackendId, context: &Context, cluster: &dyn Cluster) -> Entry {
    let (service, slices) = (cluster.service(&id.service), cluster.endpoint_slices(&id.service));
    let spec = service.as_ref().and_then(|service| service.spec.as_ref());
    let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
    let port = ports.find(|port| port.name.as_deref().unwrap_or_default() == id.port_name);
    let prefers_v6 = spec
        .and_then(|spec| spec.ip_families.as_ref()?.first())
        .is_some_and(|family| family == "IPv6");
    let endpoints = |(must_be_ready, is_v6): (bool, bool)| -> BTreeSet<SocketAddr> {
        let all = slices
            .iter()
            .flat_map(|slice| usable(slice, &id.port_name, must_be_ready));
        all.filter(|endpoint| endpoint.is_ipv6() == is_v6).collect()
    };
    let choices = [
        (true, prefers_v6),
        (true, !prefers_v6),
        (false, prefers_v6),
        (false, !prefers_v6),
    ];
    Entry::Backend(Backend {
        endpoints: choices
            .into_iter()
            .filter(|_| id.external.is_none())
            .map(endpoints)
            .find(|found| !found.is_empty())
            .into_iter()
            .flatten()
            .collect(),
        http2: port
            .and_then(|port| port.app_protocol.as_deref())
            .is_some_and(Backend::is_http2),
        tls: context
            .backend_tls(id)
            .map(|(tls, _)| (**tls).clone())
            .or_else(|| id.verification.as_ref().map(Verification::tls)),
        external: id.external.clone().map(|(host, port)| {
            let denied = cluster.layout().ranges.clone();
            Box::new(External { host, port, denied })
        }),
    })
}

fn usable(slice: &EndpointSlice, port_name: &str, must_be_ready: bool) -> impl Iterator<Item = SocketAddr> {
    let port = slice
        .ports
        .iter()
        .flatten()
        .find(|port| port.name.as_deref().unwrap_or_default() == port_name);
    // The API server keeps loopback and link-local addresses out of slices of IP addresses, but not out of those of names.
    let port = port
        .and_then(|port| u16::try_from(port.port?).ok())
        .filter(|_| slice.address_type != "FQDN");
    slice.endpoints.iter().flatten().filter_map(move |endpoint| {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let is_usable = match must_be_ready {
            true => conditions.ready.unwrap_or(true),
            false => conditions.serving == Some(true) && conditions.terminating == Some(true),
        };
        Some(SocketAddr::new(endpoint.addresses.first()?.parse().ok()?, port?)).filter(|_| is_usable)
    })
}

//! Listeners: protocols, route kinds, certificates and conflicts.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_gateway_config::{self as config, CertificateRef, ClientValidation, Mode};

use super::budget::host_bytes;
use super::context::Resolver;
use super::owners::{Access, Owners};
use super::report::Problem;
use crate::api::gateway::{self as api, Gateway};
use crate::api::{GROUP, Id, Kind, Object};

/// Charge for a listener at one address, with its socket and its TLS session cache.
const LISTENER_BYTES: usize = 8 * 1024;

/// The check of client certificates on each port, with its first problem.
type Validations = BTreeMap<u16, (Arc<ClientValidation>, Option<Problem>)>;

/// A listener of a Gateway or of one of its ListenerSets.
pub(crate) struct Listener {
    pub id: config::Key,
    /// The Gateway or ListenerSet that has it.
    pub owner: Id,
    pub spec: api::Listener,
    /// `None` for an unsupported protocol.
    pub mode: Option<Mode>,
    /// The kinds of routes that may attach.
    pub kinds: Vec<Kind>,
    pub certificates: Vec<CertificateRef>,
    pub client_validation: Option<Arc<ClientValidation>>,
    /// The reason that it is not accepted, whatever the other listeners and the owner of its hostname.
    pub invalid: Option<Problem>,
    /// The reason that its namespace may not have its hostname.
    foreign: Option<Problem>,
    /// The reason that it is not accepted.
    pub refusal: Option<Problem>,
    /// The first reference that could not be resolved.
    pub unresolved: Option<Problem>,
}

impl Listener {
    /// Returns the reason that it cannot be served, whatever the state of the members.
    pub(crate) fn defect(&self) -> Option<Problem> {
        let lacks_certificate =
            matches!(self.mode, Some(Mode::Https | Mode::Terminate)) && self.certificates.is_empty();
        match &self.refusal {
            Some(conflict) if self.is_conflicted() => Some(conflict.clone()),
            Some(refusal) => Some(Problem::new("Invalid", &refusal.message)),
            None => lacks_certificate.then(|| Problem::new("Invalid", "the listener has no usable certificate")),
        }
    }

    pub(crate) fn is_conflicted(&self) -> bool {
        self.refusal
            .as_ref()
            .is_some_and(|refusal| refusal.reason.ends_with("Conflict"))
    }
}

/// Resolves the listeners of `owner`, which follow the `earlier` ones of the same Gateway.
pub(crate) fn resolve(
    gateway: &Object<Gateway>,
    owner: &Id,
    specs: &[api::Listener],
    earlier: &[Listener],
    resolver: &mut Resolver<'_>,
) -> Vec<Listener> {
    let names = specs.iter().filter_map(|spec| spec.hostname.as_deref()).map(host_bytes);
    if !resolver
        .meter
        .charge(specs.len() * gateway.spec.addresses.len().max(1) * LISTENER_BYTES + names.sum::<usize>())
    {
        return Vec::new();
    }
    let mut validations = Validations::new();
    let mut own: Vec<Listener> = specs
        .iter()
        .map(|spec| listener(gateway, owner, spec, &mut validations, resolver))
        .collect();
    settle(&mut own, earlier);
    own
}

/// Refuses the listeners of a Gateway whose hostname belongs to another namespace. They then conflict with no other.
pub(crate) fn refuse_foreign(all: &mut [Listener], owners: &Owners) {
    let mut has_changed = false;
    for listener in all.iter_mut() {
        let namespace = &*listener.owner.key.namespace;
        let hostname = listener.spec.hostname.as_deref();
        let denied = hostname.filter(|host| owners.access(host, namespace) == Access::Denied);
        let foreign = denied.map(|host| Problem::new("HostNotShared", owners.denial(host, namespace)));
        has_changed |= foreign != listener.foreign;
        listener.foreign = foreign;
    }
    let mut start = 0;
    while has_changed && start < all.len() {
        let (earlier, rest) = all.split_at_mut(start);
        let count = rest.iter().take_while(|other| other.owner == rest[0].owner).count();
        settle(&mut rest[..count], earlier);
        start += count;
    }
}

/// Sets the refusals of one object's listeners. They lose any conflict with the `earlier` ones. Among the rest, all that
/// conflict lose.
fn settle(own: &mut [Listener], earlier: &[Listener]) {
    for listener in own.iter_mut() {
        let mut rivals = earlier.iter().filter(|other| !other.is_conflicted());
        let lost = rivals.find_map(|other| conflict(listener, other));
        listener.refusal = listener.foreign.clone().or(lost).or(listener.invalid.clone());
    }
    let standing = || own.iter().filter(|listener| !listener.is_conflicted());
    let conflict_of = |listener: &Listener| {
        let mut rivals = standing().filter(|other| other.id != listener.id && !listener.is_conflicted());
        rivals.find_map(|other| conflict(listener, other))
    };
    let conflicts: Vec<Option<Problem>> = own.iter().map(conflict_of).collect();
    for (listener, conflict) in own.iter_mut().zip(conflicts) {
        listener.refusal = conflict.or(listener.refusal.take());
    }
}

fn conflict(one: &Listener, other: &Listener) -> Option<Problem> {
    let (mode, other_mode, port) = (one.mode?, other.mode?, one.spec.port);
    let is_foreign = one.foreign.is_some() || other.foreign.is_some();
    if is_foreign || port != other.spec.port || mode.transport() != other_mode.transport() {
        return None;
    }
    if mode != other_mode && !(mode.is_tls() && other_mode.is_tls()) {
        return Some(Problem::new(
            "ProtocolConflict",
            format!("another listener uses port {port} for {}", other.spec.protocol),
        ));
    }
    let is_same = one.spec.hostname == other.spec.hostname;
    is_same.then(|| {
        Problem::new(
            "HostnameConflict",
            format!("another listener on port {port} has the same hostname"),
        )
    })
}

fn listener(
    gateway: &Object<Gateway>,
    owner: &Id,
    spec: &api::Listener,
    validations: &mut Validations,
    resolver: &mut Resolver<'_>,
) -> Listener {
    const HTTP_KINDS: &[Kind] = &[Kind::HttpRoute, Kind::GrpcRoute];
    let (mode, possible): (_, &[Kind]) = match (spec.protocol.as_str(), spec.tls.mode.as_deref()) {
        ("HTTP", _) => (Some(Mode::Http), HTTP_KINDS),
        ("HTTPS", _) => (Some(Mode::Https), HTTP_KINDS),
        ("TLS", Some("Passthrough")) => (Some(Mode::Passthrough), &[Kind::TlsRoute]),
        ("TLS", _) => (Some(Mode::Terminate), &[Kind::TlsRoute]),
        ("TCP", _) => (Some(Mode::Tcp), &[Kind::TcpRoute]),
        ("UDP", _) => (Some(Mode::Udp), &[Kind::UdpRoute]),
        _ => (None, &[]),
    };
    let unsupported = || {
        Problem::new(
            "UnsupportedProtocol",
            format!("{} is not one of HTTP, HTTPS, TLS, TCP and UDP", spec.protocol),
        )
    };
    let mut listener = Listener {
        id: format!("{owner}/{}", spec.name).into(),
        owner: owner.clone(),
        spec: spec.clone(),
        mode,
        kinds: if spec.allowed_routes.kinds.is_empty() {
            possible.to_vec()
        } else {
            Vec::new()
        },
        certificates: Vec::new(),
        client_validation: None,
        invalid: mode.is_none().then(unsupported),
        foreign: None,
        refusal: None,
        unresolved: None,
    };
    let mut problems = Vec::new();
    for wanted in &spec.allowed_routes.kinds {
        let (group, name) = (
            wanted.group.as_deref().unwrap_or(GROUP),
            wanted.kind.as_deref().unwrap_or_default(),
        );
        match possible.iter().find(|kind| (group, name) == (GROUP, kind.name())) {
            Some(kind) => listener.kinds.push(*kind),
            None => problems.push(Problem::new(
                "InvalidRouteKinds",
                format!("a {} listener cannot serve {name}", spec.protocol),
            )),
        }
    }
    if matches!(mode, Some(Mode::Https | Mode::Terminate)) {
        for reference in &spec.tls.certificate_refs {
            match resolver.certificate(owner, reference, "InvalidCertificateRef") {
                Ok(key) => listener.certificates.push(CertificateRef { key, hosts: Vec::new() }),
                Err(problem) => problems.push(problem),
            }
        }
    }
    let frontend = &gateway.spec.tls.frontend;
    let of_port = frontend.per_port.iter().find(|entry| entry.port == spec.port);
    if let (Some(Mode::Https), Some(validation)) =
        (mode, &of_port.map_or(&frontend.default, |entry| &entry.tls).validation)
    {
        let (resolved, problem) = validations.entry(spec.port).or_insert_with(|| {
            let (ca_pem, problem) =
                resolver.ca_bundle(&gateway.id, &validation.ca_certificate_refs, "InvalidCACertificateKind");
            let is_optional = validation.mode == "AllowInsecureFallback";
            (Arc::new(ClientValidation { ca_pem, is_optional }), problem)
        });
        problems.extend(problem.clone());
        // Each listener of the data plane parses the CAs.
        resolver.meter.charge(resolved.ca_pem.len() / 2);
        if resolved.ca_pem.is_empty() {
            listener.invalid = Some(Problem::new(
                "NoValidCACertificate",
                "none of the CAs for client certificates is usable",
            ));
        }
        listener.client_validation = Some(Arc::clone(resolved));
    }
    listener.unresolved = problems.into_iter().next();
    listener
}

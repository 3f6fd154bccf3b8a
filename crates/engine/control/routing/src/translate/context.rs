//! The resolved GatewayClasses, Gateways, ReferenceGrants and BackendTLSPolicies that routes are translated against.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::json_selector;
use engenho_controller_runtime::Key;
use engenho_gateway_config::{self as config, BackendTls, Entries};

use super::Cluster;
use super::listeners::{self, Listener};
use super::report::{Condition, Problem};
use crate::CONTROLLER;
use crate::api::gateway::{self as api, BackendTlsPolicy, Namespaces, ReferenceGrant};
use crate::api::{GROUP, Id, Kind, Object, Objects, Reference, Table};

/// A Gateway of one of this controller's classes.
pub struct Gateway {
    pub object: Arc<Object<api::Gateway>>,
    /// The reason that it is not accepted.
    pub refusal: Option<Problem>,
    /// The addresses that it asks for.
    pub addresses: Vec<IpAddr>,
    /// Its own listeners, then those of its ListenerSets.
    pub listeners: Vec<Listener>,
    /// The ListenerSets that name it, each with the reason that it is not allowed.
    pub sets: Vec<(Arc<Object<api::ListenerSet>>, Option<Problem>)>,
    pub backend_certificate: Result<Option<config::Key>, Problem>,
}

/// A BackendTLSPolicy.
pub struct Policy {
    pub object: Arc<Object<BackendTlsPolicy>>,
    pub conditions: Vec<Condition>,
}

#[derive(Default)]
pub struct Context {
    /// This controller's classes, each with the reason that it is not accepted.
    pub classes: BTreeMap<Id, Option<Problem>>,
    pub gateways: BTreeMap<Id, Gateway>,
    /// The Gateway of each ListenerSet.
    pub set_parents: BTreeMap<Id, Id>,
    pub policies: Vec<Policy>,
    /// By Service and port name. A policy for all ports has no port name.
    pub backend_tls: BTreeMap<(Key, Option<String>), BackendTls>,
    pub certificates: Entries,
    pub grants: Grants,
}

/// The ReferenceGrants, by namespace.
#[derive(Default)]
pub struct Grants(BTreeMap<Arc<str>, Vec<Arc<Object<ReferenceGrant>>>>);

impl Grants {
    /// Checks that `from` may refer to an object of a core kind.
    pub fn check(&self, from: &Id, kind: &str, to: &Key) -> Result<(), Problem> {
        let is_from = |source: &Reference| {
            (source.group.as_deref(), source.kind.as_deref()) == (Some(GROUP), Some(from.kind.name()))
                && source.namespace.as_deref() == Some(&from.key.namespace)
        };
        let is_to = |target: &Reference| target.is_core(kind) && (target.name.is_empty() || *target.name == *to.name);
        let mut grants = self.0.get(&to.namespace).into_iter().flatten();
        if from.key.namespace == to.namespace
            || grants.any(|grant| grant.spec.from.iter().any(is_from) && grant.spec.to.iter().any(is_to))
        {
            return Ok(());
        }
        Err(Problem::new(
            "RefNotPermitted",
            format!(
                "no ReferenceGrant in the namespace {} allows the reference to {kind} {to}",
                to.namespace
            ),
        ))
    }
}

/// Resolves references of Gateways and their listeners.
pub struct Resolver<'a> {
    cluster: &'a dyn Cluster,
    grants: &'a Grants,
    certificates: &'a mut Entries,
}

impl Resolver<'_> {
    /// Returns the entry of a TLS Secret. `reason` is reported if it is unusable.
    pub fn certificate(
        &mut self,
        from: &Id,
        reference: &Reference,
        reason: &'static str,
    ) -> Result<config::Key, Problem> {
        if !reference.is_core("Secret") {
            return Err(Problem::new(
                reason,
                format!("the certificate {} must be a Secret", reference.name),
            ));
        }
        let secret = reference.key(&from.key.namespace);
        self.grants.check(from, "Secret", &secret)?;
        let entry = self
            .cluster
            .certificate(&secret)
            .map_err(|why| Problem::new(reason, why))?;
        let key = certificate_key(&secret);
        self.certificates.insert(Arc::clone(&key), entry);
        Ok(key)
    }

    /// Returns the usable CAs in PEM, and the first problem. `wrong_kind` is the reason for a reference of another kind.
    pub fn ca_bundle(
        &self,
        from: &Id,
        references: &[Reference],
        wrong_kind: &'static str,
    ) -> (String, Option<Problem>) {
        let resolve = |reference: &Reference| {
            if !reference.is_core("ConfigMap") {
                return Err(Problem::new(
                    wrong_kind,
                    format!("the CA {} must be a ConfigMap", reference.name),
                ));
            }
            let config_map = reference.key(&from.key.namespace);
            self.grants.check(from, "ConfigMap", &config_map)?;
            self.cluster
                .ca_bundle(&config_map)
                .map_err(|why| Problem::new("InvalidCACertificateRef", why))
        };
        let results: Vec<Result<String, Problem>> = references.iter().map(resolve).collect();
        let usable: Vec<&str> = results.iter().flatten().map(String::as_str).collect();
        (
            usable.join("\n"),
            results.iter().find_map(|result| result.clone().err()),
        )
    }
}

pub fn certificate_key(secret: &Key) -> config::Key {
    format!("certificate/{secret}").into()
}

/// Returns whether an owner in the namespace `own` admits objects from `other`.
pub fn admits(rule: &Namespaces, default: &str, own: &str, other: &str, cluster: &dyn Cluster) -> bool {
    match rule.from.as_deref().unwrap_or(default) {
        "All" => true,
        "Same" => own == other,
        "Selector" => {
            rule.selector.is_object() && json_selector::matches(&rule.selector, &cluster.namespace_labels(other))
        }
        _ => false,
    }
}

fn oldest_first<T>(table: &Table<T>) -> Vec<&Arc<Object<T>>> {
    let mut all: Vec<_> = table.values().collect();
    all.sort_by_key(|object| object.age());
    all
}

fn no_parameters() -> Problem {
    Problem::new(
        "InvalidParameters",
        "this controller takes no parameters: remove parametersRef",
    )
}

impl Context {
    pub fn new(objects: &Objects, cluster: &dyn Cluster) -> Self {
        let mut context = Self::default();
        for grant in objects.grants.values() {
            context
                .grants
                .0
                .entry(Arc::clone(&grant.id.key.namespace))
                .or_default()
                .push(Arc::clone(grant));
        }
        for class in objects
            .classes
            .values()
            .filter(|class| class.spec.controller_name == CONTROLLER)
        {
            context.classes.insert(
                class.id.clone(),
                class.spec.parameters_ref.as_ref().map(|_| no_parameters()),
            );
        }
        let mut resolver = Resolver {
            cluster,
            grants: &context.grants,
            certificates: &mut context.certificates,
        };
        for object in objects.gateways.values() {
            if let Some(class) = context
                .classes
                .get(&Id::new(Kind::GatewayClass, "", &object.spec.gateway_class_name))
            {
                context
                    .gateways
                    .insert(object.id.clone(), gateway(object, class.as_ref(), &mut resolver));
            }
        }
        for set in oldest_first(&objects.listener_sets) {
            let parent = set.spec.parent_ref.parent(set.namespace());
            if let Some(gateway) = parent.and_then(|parent| context.gateways.get_mut(&parent)) {
                context.set_parents.insert(set.id.clone(), gateway.object.id.clone());
                attach(gateway, set, &mut resolver);
            }
        }
        for object in oldest_first(&objects.policies) {
            context
                .policies
                .push(policy(object, &resolver, &mut context.backend_tls));
        }
        context
    }

    /// Returns the Gateway of a parent of a route, if this controller serves it.
    pub fn gateway_of(&self, parent: &Id) -> Option<&Gateway> {
        self.gateways.get(self.set_parents.get(parent).unwrap_or(parent))
    }
}

fn gateway(object: &Arc<Object<api::Gateway>>, class: Option<&Problem>, resolver: &mut Resolver<'_>) -> Gateway {
    let spec = &object.spec;
    let address =
        |address: &api::Address| match (address.r#type.as_deref().unwrap_or("IPAddress"), address.value.as_str()) {
            ("IPAddress", "") => Ok(None),
            ("IPAddress", value) => value
                .parse()
                .map(Some)
                .map_err(|_| format!("{value} is not an IP address")),
            (kind, _) => Err(format!("addresses of type {kind} are not supported: use IPAddress")),
        };
    let addresses: Result<Vec<Option<IpAddr>>, String> = spec.addresses.iter().map(address).collect();
    let refusal = match &addresses {
        _ if class.is_some() => Some(Problem::new("InvalidParameters", "the GatewayClass is not accepted")),
        _ if spec.infrastructure.parameters_ref.is_some() => Some(no_parameters()),
        Err(why) => Some(Problem::new("UnsupportedAddress", why)),
        Ok(_) => None,
    };
    let identity = spec.tls.backend.client_certificate_ref.as_ref();
    let identity = identity.map(|reference| resolver.certificate(&object.id, reference, "InvalidClientCertificateRef"));
    Gateway {
        object: Arc::clone(object),
        refusal,
        addresses: addresses.unwrap_or_default().into_iter().flatten().collect(),
        listeners: listeners::resolve(object, &object.id, &spec.listeners, &[], resolver),
        sets: Vec::new(),
        backend_certificate: identity.transpose(),
    }
}

fn attach(gateway: &mut Gateway, set: &Arc<Object<api::ListenerSet>>, resolver: &mut Resolver<'_>) {
    let object = &gateway.object;
    let refusal = if !admits(
        &object.spec.allowed_listeners.namespaces,
        "None",
        object.namespace(),
        set.namespace(),
        resolver.cluster,
    ) {
        Some(Problem::new(
            "NotAllowed",
            "the Gateway's allowedListeners does not admit this namespace",
        ))
    } else {
        gateway
            .refusal
            .as_ref()
            .map(|_| Problem::new("ParentNotAccepted", "the Gateway is not accepted"))
    };
    if refusal.is_none() {
        let added = listeners::resolve(object, &set.id, &set.spec.listeners, &gateway.listeners, resolver);
        gateway.listeners.extend(added);
    }
    gateway.sets.push((Arc::clone(set), refusal));
}

/// Resolves a policy, and applies it to the targets that no older one has. An invalid policy applies too, with no CAs, so
/// that its backends get no plaintext.
fn policy(
    object: &Arc<Object<BackendTlsPolicy>>,
    resolver: &Resolver<'_>,
    applied: &mut BTreeMap<(Key, Option<String>), BackendTls>,
) -> Policy {
    let validation = &object.spec.validation;
    let (ca_pem, unresolved) = resolver.ca_bundle(&object.id, &validation.ca_certificate_refs, "InvalidKind");
    let names = &validation.subject_alt_names;
    let tls = BackendTls {
        hostname: validation.hostname.clone(),
        system_roots: validation.well_known.as_deref() == Some("System"),
        dns_names: names.iter().filter_map(|name| name.hostname.clone()).collect(),
        uris: names.iter().filter_map(|name| name.uri.clone()).collect(),
        ca_pem,
    };
    let mut refusal = match &validation.well_known {
        _ if tls.system_roots || !tls.ca_pem.is_empty() => None,
        Some(name) => Some(Problem::new(
            "Invalid",
            format!("wellKnownCACertificates {name} is not supported: use System"),
        )),
        None => Some(Problem::new(
            "NoValidCACertificate",
            "none of the caCertificateRefs is usable",
        )),
    };
    for target in object
        .spec
        .target_refs
        .iter()
        .filter(|target| target.is_core("Service"))
    {
        let key = (Key::new(object.namespace(), &target.name), target.section_name.clone());
        if applied.contains_key(&key) {
            refusal = Some(Problem::new(
                "Conflicted",
                format!("an older policy applies to the Service {}", target.name),
            ));
        }
        applied.entry(key).or_insert_with(|| tls.clone());
    }
    Policy {
        object: Arc::clone(object),
        conditions: vec![
            Condition::unless("Accepted", refusal.as_ref()),
            Condition::unless("ResolvedRefs", unresolved.as_ref()),
        ],
    }
}

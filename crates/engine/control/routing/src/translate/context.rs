//! The resolved GatewayClasses, Gateways, ReferenceGrants and BackendTLSPolicies that routes are translated against.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::json_selector;
use engenho_controller_runtime::Key;
use engenho_gateway_config::{self as config, BackendTls, Entries};
use foundation::ordered::Order;
use parking_lot::Mutex;

use super::backends::BackendId;
use super::budget::{Budget, Meter, weight};
use super::globals::Globals;
use super::grants::NamespaceGrants;
use super::listeners::{self, Listener};
use super::owners::{Claim, wildcard_of};
use super::report::{Condition, Problem};
use super::{Cluster, guards};
use crate::api::gateway::{self as api, BackendTlsPolicy, Namespaces};
use crate::api::{Id, Kind, Object, Objects, Reference, Table};
use crate::names::CONTROLLER;

/// A Gateway of one of this controller's classes.
pub(crate) struct Gateway {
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
pub(crate) struct Policy {
    pub object: Arc<Object<BackendTlsPolicy>>,
    pub conditions: Vec<Condition>,
}

#[derive(Default)]
pub(crate) struct Context {
    /// This controller's classes, each with the reason that it is not accepted.
    pub classes: BTreeMap<Id, Option<Problem>>,
    pub gateways: BTreeMap<Id, Gateway>,
    /// The Gateway of each ListenerSet.
    pub set_parents: BTreeMap<Id, Id>,
    pub policies: Vec<Policy>,
    /// By Service and port name. A policy for all ports has no port name.
    backend_tls: Applied,
    pub certificates: Entries,
    pub grants: Grants,
    pub granted: NamespaceGrants,
    pub globals: Globals,
    pub selections: Selections,
    /// The hostnames of the listeners of each Gateway and ListenerSet, and the namespace of its Gateway.
    pub claims: BTreeMap<Id, (Vec<Claim>, [Arc<str>; 1])>,
    /// The wildcard of each listener that has one, with the listener's namespace.
    pub wildcards: BTreeMap<config::Key, (String, Arc<str>)>,
    /// The budget that these objects leave for routes and Ingresses.
    pub budget: Budget,
}

/// Policies with the charge for each backend's copy.
type Applied = BTreeMap<(Key, Option<String>), (Arc<BackendTls>, usize)>;

/// The references that ReferenceGrants allow: from a kind and namespace, to a core kind and object. An empty name stands
/// for all.
#[derive(Default)]
pub(crate) struct Grants(BTreeSet<(Kind, Arc<str>, &'static str, Key)>);

impl Grants {
    fn new(objects: &Objects) -> Self {
        /// The CRD's limit for both lists.
        const ITEMS_MAX: usize = 16;
        let mut allowed = BTreeSet::new();
        for grant in objects.grants.values() {
            let target = |target: &Reference| {
                let kinds = ["Service", "Secret", "ConfigMap"]
                    .into_iter()
                    .filter(|kind| target.is_core(kind));
                (Vec::from_iter(kinds), Key::new(grant.namespace(), &target.name))
            };
            let targets: Vec<_> = grant.spec.to.iter().take(ITEMS_MAX).map(target).collect();
            for source in grant.spec.from.iter().take(ITEMS_MAX) {
                let kind = crate::api::gateway_kinds().chain([Kind::Ingress]).find(|kind| {
                    source.group.as_deref() == Some(kind.group()) && source.kind.as_deref() == Some(kind.name())
                });
                let (Some(from), Some(namespace)) = (kind, source.namespace.as_deref().map(Arc::<str>::from)) else {
                    continue;
                };
                for (kinds, key) in &targets {
                    allowed.extend(
                        kinds
                            .iter()
                            .map(|kind| (from, Arc::clone(&namespace), *kind, key.clone())),
                    );
                }
            }
        }
        Self(allowed)
    }

    /// Checks that `from` may refer to an object of a core kind.
    pub(crate) fn check(&self, from: &Id, kind: &'static str, to: &Key) -> Result<(), Problem> {
        let has = |to: Key| self.0.contains(&(from.kind, Arc::clone(&from.key.namespace), kind, to));
        if from.key.namespace == to.namespace || has(to.clone()) || has(Key::new(&to.namespace, "")) {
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
pub(crate) struct Resolver<'a> {
    cluster: &'a dyn Cluster,
    grants: &'a Grants,
    pub meter: &'a Meter,
    certificates: Entries,
}

impl Resolver<'_> {
    /// Returns the entry of a TLS Secret. `reason` is reported if it is unusable.
    pub(crate) fn certificate(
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
        let found = self
            .cluster
            .certificate(&secret)
            .map_err(|why| Problem::new(reason, why))?;
        let key = certificate_key(&secret);
        // The data plane indexes the names for each listener.
        self.meter.charge(key.len() + found.name_bytes);
        if self
            .certificates
            .insert(Arc::clone(&key), Arc::clone(&found.entry))
            .is_none()
        {
            self.meter.charge(found.bytes);
        }
        Ok(key)
    }

    /// Returns the usable CAs in PEM, and the first problem. `wrong_kind` is the reason for a reference of another kind.
    pub(crate) fn ca_bundle(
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
        let results: Vec<Result<Arc<str>, Problem>> = references.iter().map(resolve).collect();
        let usable: Vec<&str> = results.iter().flatten().map(|pem| &**pem).collect();
        let is_affordable =
            self.meter.work(usable.iter().map(|pem| pem.len()).sum()) && self.meter.charge(weight(&usable));
        (
            if is_affordable {
                usable.join("\n")
            } else {
                String::new()
            },
            results.iter().find_map(|result| result.clone().err()),
        )
    }
}

pub(crate) fn certificate_key(secret: &Key) -> config::Key {
    format!("certificate/{secret}").into()
}

/// The result of each namespace selector for each namespace, because many routes meet the same one.
#[derive(Default)]
pub(crate) struct Selections(Mutex<BTreeMap<(config::Key, Arc<str>), bool>>);

impl Selections {
    /// Returns whether an owner in the namespace `own` admits objects from `other`. `id` identifies the rule.
    pub(crate) fn admits(
        &self,
        id: &config::Key,
        rule: &Namespaces,
        default: &str,
        own: &str,
        other: &Arc<str>,
        cluster: &dyn Cluster,
    ) -> bool {
        let is_selected =
            || rule.selector.is_object() && json_selector::matches(&rule.selector, &cluster.namespace_labels(other));
        match rule.from.as_deref().unwrap_or(default) {
            "All" => true,
            "Same" => *own == **other,
            "Selector" => *self
                .0
                .lock()
                .entry((Arc::clone(id), Arc::clone(other)))
                .or_insert_with(is_selected),
            _ => false,
        }
    }
}

/// Resolves objects within the limits of their namespaces.
struct Admitter<'a> {
    cluster: &'a dyn Cluster,
    grants: &'a Grants,
    budget: &'a mut Budget,
    certificates: &'a mut Entries,
}

impl Admitter<'_> {
    fn admit<T>(&mut self, id: &Id, resolve: impl FnOnce(&mut Resolver<'_>) -> T) -> Result<T, Problem> {
        let meter = self.budget.meter(&id.key.namespace);
        let mut resolver = Resolver {
            cluster: self.cluster,
            grants: self.grants,
            meter: &meter,
            certificates: Entries::new(),
        };
        let resolved = resolve(&mut resolver);
        self.budget.admit(&id.key.namespace, meter.cost(), 0)?;
        self.certificates.extend(resolver.certificates);
        Ok(resolved)
    }
}

fn oldest_first<T>(table: &Table<T>) -> Vec<&Arc<Object<T>>> {
    let mut all: Vec<_> = table.values().collect();
    all.order_by_key(|object| object.age());
    all
}

fn no_parameters() -> Problem {
    Problem::new(
        "InvalidParameters",
        "this controller takes no parameters: remove parametersRef",
    )
}

impl Context {
    pub(crate) fn new(objects: &Objects, cluster: &dyn Cluster, budget: Budget) -> Self {
        let granted = NamespaceGrants::read(&cluster.namespaces());
        let mut context = Self {
            grants: Grants::new(objects),
            globals: Globals::read(cluster, granted.are_recorded),
            granted,
            budget,
            ..Self::default()
        };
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
        let mut admitter = Admitter {
            cluster,
            grants: &context.grants,
            budget: &mut context.budget,
            certificates: &mut context.certificates,
        };
        for object in oldest_first(&objects.gateways) {
            if let Some(class) = context
                .classes
                .get(&Id::new(Kind::GatewayClass, "", &object.spec.gateway_class_name))
            {
                let resolved = match guards::refusals(&object.annotations).next() {
                    Some((_, problem)) => Err(problem),
                    None => admitter.admit(&object.id, |resolver| gateway(object, class.as_ref(), resolver)),
                };
                let refused = |problem| Gateway {
                    object: Arc::clone(object),
                    refusal: Some(problem),
                    addresses: Vec::new(),
                    listeners: Vec::new(),
                    sets: Vec::new(),
                    backend_certificate: Ok(None),
                };
                context
                    .gateways
                    .insert(object.id.clone(), resolved.unwrap_or_else(refused));
            }
        }
        for set in oldest_first(&objects.listener_sets) {
            let parent = set.spec.parent_ref.parent(set.namespace());
            if let Some(gateway) = parent.and_then(|parent| context.gateways.get_mut(&parent)) {
                context.set_parents.insert(set.id.clone(), gateway.object.id.clone());
                attach(gateway, set, &context.selections, &mut admitter);
            }
        }
        for object in oldest_first(&objects.policies) {
            context
                .policies
                .push(policy(object, &mut admitter, &mut context.backend_tls));
        }
        for (id, gateway) in context.gateways.iter().filter(|(_, gateway)| gateway.refusal.is_none()) {
            // Also those in a conflict, whose outcome depends on the owners.
            for listener in gateway.listeners.iter().filter(|listener| listener.invalid.is_none()) {
                let hostname = listener.spec.hostname.as_deref();
                if let Some(wildcard) = hostname.filter(|host| host.starts_with('*')) {
                    let value = (wildcard.to_owned(), Arc::clone(&listener.owner.key.namespace));
                    context.wildcards.insert(Arc::clone(&listener.id), value);
                }
                let above = hostname.and_then(wildcard_of);
                let own = &gateway.object.spec.listeners;
                let is_sponsored = above.is_some() && own.iter().any(|other| other.hostname == above);
                let (claims, _) = context
                    .claims
                    .entry(listener.owner.clone())
                    .or_insert_with(|| (Vec::new(), [Arc::clone(&id.key.namespace)]));
                claims.extend(hostname.map(|host| Claim {
                    host: host.into(),
                    is_served: true,
                    wants_certificate: !listener.spec.tls.certificate_refs.is_empty(),
                    sponsor: is_sponsored.then(|| Arc::clone(&id.key.namespace)),
                }));
            }
        }
        context
    }

    /// Returns the policy of a backend, and its charge.
    pub(crate) fn backend_tls(&self, id: &BackendId) -> Option<&(Arc<BackendTls>, usize)> {
        let policy = |port: Option<String>| self.backend_tls.get(&(id.service.clone(), port));
        policy(Some(id.port_name.clone())).or_else(|| policy(None))
    }

    /// Returns the Gateway of a parent of a route, if this controller serves it.
    pub(crate) fn gateway_of(&self, parent: &Id) -> Option<&Gateway> {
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

fn attach(
    gateway: &mut Gateway,
    set: &Arc<Object<api::ListenerSet>>,
    selections: &Selections,
    admitter: &mut Admitter<'_>,
) {
    let object = &gateway.object;
    let mut refusal = if !selections.admits(
        &object.id.to_string().into(),
        &object.spec.allowed_listeners.namespaces,
        "None",
        object.namespace(),
        &set.id.key.namespace,
        admitter.cluster,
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
        let resolve = |resolver: &mut Resolver<'_>| {
            listeners::resolve(object, &set.id, &set.spec.listeners, &gateway.listeners, resolver)
        };
        match admitter.admit(&set.id, resolve) {
            Ok(added) => gateway.listeners.extend(added),
            Err(problem) => refusal = Some(problem),
        }
    }
    gateway.sets.push((Arc::clone(set), refusal));
}

/// Resolves a policy, and applies it to the targets that no older one has. An invalid policy applies too, with no CAs, so
/// that its backends get no plaintext.
fn policy(object: &Arc<Object<BackendTlsPolicy>>, admitter: &mut Admitter<'_>, applied: &mut Applied) -> Policy {
    let validation = &object.spec.validation;
    let resolved = admitter.admit(&object.id, |resolver| {
        resolver.ca_bundle(&object.id, &validation.ca_certificate_refs, "InvalidKind")
    });
    let (ca_pem, unresolved) = resolved.unwrap_or_else(|problem| (String::new(), Some(problem)));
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
    let (bytes, tls) = (2 * weight(&tls), Arc::new(tls));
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
        applied.entry(key).or_insert_with(|| (Arc::clone(&tls), bytes));
    }
    Policy {
        object: Arc::clone(object),
        conditions: vec![
            Condition::unless("Accepted", refusal.as_ref()),
            Condition::unless("ResolvedRefs", unresolved.as_ref()),
        ],
    }
}

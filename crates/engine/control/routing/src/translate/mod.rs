//! Translation of Gateway API and Ingress objects into the data plane's configuration and into statuses. It does no I/O.
//!
//! Gateways, grants and policies are resolved into a [`Context`]. Each route is translated against that, and the result
//! is kept until the route or the context changes. `admission.rs` keeps the results within the limits of `budget.rs`,
//! `owners.rs` decides who owns each host name, and `assemble.rs` then joins the results with the addresses.

mod admission;
pub(crate) mod annotations;
mod assemble;
pub(crate) mod attachments;
mod backends;
pub(crate) mod budget;
mod closure;
mod context;
mod covered;
pub(crate) mod globals;
pub(crate) mod grants;
mod guards;
mod in_use;
mod ingress;
#[cfg(test)]
mod ingress_tests;
pub(crate) mod inside;
mod listeners;
#[cfg(test)]
mod login_tests;
mod logins;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod offline;
pub(crate) mod owners;
mod paths;
#[cfg(test)]
mod reach_tests;
mod reader;
pub(crate) mod records;
mod references;
pub(crate) mod report;
mod routes;
mod rules;
#[cfg(test)]
mod sharing_tests;
mod sites;
#[cfg(test)]
mod tenant_tests;
#[cfg(test)]
mod tests;
mod tls;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{Entries, Entry, KeyPair};
use foundation::ordered::Order as _;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::Value;

use self::admission::{Admission, Slot};
use self::backends::BackendId;
use self::budget::Budget;
use self::closure::Closed;
use self::context::Context;
use self::grants::{GUEST_HOSTS, Lists};
use self::in_use::Survey;
use self::ingress::{IngressPlan, Mains};
use self::inside::{Inside, Listed};
use self::logins::Logins;
use self::owners::{Claimant, Demand, LOGIN_NAMESPACES, Owners, SHARE};
use self::records::Records;
use self::report::Report;
use self::routes::RoutePlan;
use self::sites::Sites;
use crate::addresses::plan::{Allocations, Request};
use crate::api::{Id, Kind, Object, Objects};
use crate::host::Host;
use crate::member_report::MemberReports;
use crate::names::CONTROLLER;
use crate::order::Order;

/// The built-in objects that routes refer to.
pub(crate) trait Cluster {
    fn namespace_labels(&self, namespace: &str) -> Value;
    fn namespaces(&self) -> Vec<Arc<Namespace>>;
    fn has_namespace(&self, name: &str) -> bool;
    fn service(&self, key: &Key) -> Option<Arc<Service>>;
    fn endpoint_slices(&self, service: &Key) -> Vec<Arc<EndpointSlice>>;
    /// Returns the content of a TLS Secret, or the reason that it is unusable.
    fn certificate(&self, secret: &Key) -> Result<Arc<Certificate>, String>;
    /// Returns `ca.crt` of a ConfigMap, or the reason that it is unusable.
    fn ca_bundle(&self, config_map: &Key) -> Result<Arc<str>, String>;
    fn secret(&self, key: &Key) -> Option<Arc<Secret>>;
    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>>;
    fn has_network_policy(&self, namespace: &str) -> bool;
    fn layout(&self) -> &Layout;
    fn is_hardened(&self) -> bool;
}

/// The names and addresses inside the cluster.
pub(crate) struct Layout {
    pub domain: String,
    /// The CIDRs of pods and Services.
    pub ranges: Vec<String>,
}

/// A usable TLS Secret.
pub(crate) struct Certificate {
    entry: Arc<Entry>,
    /// Its DNS names in lower case.
    names: Vec<String>,
    /// The charges for the entry, and for each use of its names.
    bytes: usize,
    name_bytes: usize,
}

impl Certificate {
    /// Drops malformed names such as `*bank.example`, which would pass for another name in the data plane.
    pub(crate) fn new<'a>(pair: KeyPair, names: impl Iterator<Item = &'a str>) -> Self {
        let is_label = |label: &str| {
            !label.is_empty()
                && label
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let mut names: Vec<String> = names
            .map(|name| name.trim_end_matches('.').to_ascii_lowercase())
            .collect();
        let name_bytes = names.iter().map(|name| budget::host_bytes(name)).sum();
        names.retain(|name| name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label));
        Self {
            bytes: budget::weight(&pair) + 1_024,
            entry: Arc::new(Entry::Certificate(pair)),
            names,
            name_bytes,
        }
    }
}

/// The state of the members.
pub(crate) struct Network<'a> {
    pub hosts: &'a [Host],
    pub allocations: &'a Allocations,
    /// All Services of type LoadBalancer.
    pub balancers: &'a [Arc<Service>],
    pub listed: &'a Listed,
    pub reports: &'a MemberReports,
}

/// The result of a translation.
#[derive(Default)]
pub(crate) struct Plan {
    pub entries: Entries,
    pub reports: BTreeMap<Id, Arc<Report>>,
    pub requests: Vec<Request>,
    pub orders: Vec<Order>,
    pub owners: Arc<Records>,
    pub missing: Missing,
}

/// The grants that a plan has assumed, because they are not recorded yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    pub lists: Lists,
    /// True if every client is a trusted proxy.
    pub proxies: bool,
}

/// The objects, and the results that are still valid.
#[derive(Default)]
pub(crate) struct Translator {
    objects: Objects,
    context: Option<Context>,
    /// The number of parts in the context's budget.
    parts: usize,
    routes: BTreeMap<Id, Slot<RoutePlan>>,
    ingresses: BTreeMap<Id, Slot<IngressPlan>>,
    /// The namespaces in which an Ingress has changed. A canary depends on the others.
    changed: BTreeSet<Arc<str>>,
    backends: BTreeMap<BackendId, (engenho_gateway_config::Key, Arc<Entry>)>,
    /// The charge for the endpoints of each Service.
    endpoints: BTreeMap<Key, usize>,
    /// `None` until the first plan, unless records were restored.
    records: Option<Arc<Records>>,
    /// The records that an administrator has removed since the last plan.
    released: Records,
}

impl Translator {
    /// Stores or removes an object. Returns whether that can change the plan.
    pub(crate) fn apply(&mut self, id: &Id, json: Option<&[u8]>) -> bool {
        let is_changed = self.objects.apply(id, json);
        match id.kind {
            _ if !is_changed => {}
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
                drop(self.routes.remove(id))
            }
            Kind::Ingress => {
                self.ingresses.remove(id);
                self.changed.insert(Arc::clone(&id.key.namespace));
            }
            _ => self.invalidate(),
        }
        is_changed
    }

    /// Sets the owners of host names that earlier leaders recorded. It has no effect after the first plan.
    pub(crate) fn restore(&mut self, read: impl FnOnce() -> Records) {
        if self.records.is_none() {
            self.records = Some(Arc::new(read())).filter(|records| !records.is_empty());
        }
    }

    /// Makes the next plan forget these owners, unless they have an object with the name.
    pub(crate) fn release(&mut self, records: Records) {
        self.released.extend(records);
    }

    /// Forgets all results. Call it when an object changes that was read through [`Cluster`].
    pub(crate) fn invalidate(&mut self) {
        *self = Self {
            objects: std::mem::take(&mut self.objects),
            records: self.records.take(),
            released: std::mem::take(&mut self.released),
            ..Self::default()
        };
    }

    /// Forgets the endpoints of a Service.
    pub(crate) fn invalidate_endpoints(&mut self, service: &Key) {
        self.backends.retain(|backend, _| backend.service != *service);
        self.endpoints.remove(service);
    }

    /// Returns whether the next plan starts from nothing.
    pub(crate) fn is_invalid(&self) -> bool {
        self.context.is_none()
    }

    pub(crate) fn plan(&mut self, cluster: &dyn Cluster, network: &Network<'_>) -> Plan {
        // Rounded up, so that a new namespace seldom changes the others' parts.
        let parts = self.objects.namespaces().len().next_power_of_two();
        if parts != self.parts {
            self.invalidate();
            self.parts = parts;
        }
        let context = self.context.take();
        let mut context =
            context.unwrap_or_else(|| Context::new(&self.objects, cluster, Budget::new(budget::SERVED, parts)));
        self.admit(&context, cluster);
        let has_pool = network.allocations.has_pool;
        let (owners, missing) = self.decide_owners(&context, cluster, has_pool);
        for gateway in context.gateways.values_mut() {
            listeners::refuse_foreign(&mut gateway.listeners, &owners);
        }
        let restrictions = attachments::restrictions(&self.routes, &context, &owners, &missing, has_pool);
        let mut ours = Vec::from_iter(
            self.ingresses
                .iter_mut()
                .map(|(id, slot)| (id, &mut slot.plan))
                .filter(|(_, plan)| plan.is_ours),
        );
        ours.sort_by_cached_key(|(id, _)| self.objects.ingresses[*id].created);
        let mut sites = Sites::new(&mut ours, &owners);
        let mut inside = None;
        for (id, plan) in &ours {
            let mut outside = plan.uses.backends.iter().filter(|backend| backend.external.is_some());
            let refusal = |backend| {
                inside
                    .get_or_insert_with(|| Inside::new(network, &context.globals.forwarders))
                    .refusal(backend, cluster.layout())
                    .or_else(|| inside::reported_fault(backend, network))
            };
            if let Some(problem) = outside.find_map(refusal) {
                sites.warnings.entry((*id).clone()).or_default().push(problem);
            }
        }
        let mut plan = assemble::plan(
            &self.objects,
            &context,
            &self.routes,
            restrictions,
            &self.ingresses,
            sites,
            &owners,
            network,
        );
        plan.entries.extend(inside.map(Inside::into_entry));
        self.close_hosts(&mut plan.entries);
        plan.entries
            .extend(validation::entries(&self.routes, &self.ingresses, &context, &owners));
        let mut known = std::mem::take(&mut self.backends);
        let of_routes = self.routes.values().map(|route| &route.plan.uses);
        for id in of_routes
            .chain(self.ingresses.values().map(|ingress| &ingress.plan.uses))
            .flat_map(|uses| &uses.backends)
        {
            if !self.backends.contains_key(id) {
                let backend = known
                    .remove(id)
                    .unwrap_or_else(|| (id.key(), Arc::new(backends::entry(id, &context, cluster))));
                self.backends.insert(id.clone(), backend);
            }
        }
        plan.entries.extend(self.backends.values().cloned());
        plan.owners = self.records.clone().unwrap_or_default();
        plan.missing = Missing {
            lists: missing,
            proxies: context.globals.lacks_proxies,
        };
        self.context = Some(context);
        plan
    }

    /// Translates the routes and Ingresses that have changed, and applies the limits to all.
    fn admit(&mut self, context: &Context, cluster: &dyn Cluster) {
        let (objects, changed) = (&self.objects, std::mem::take(&mut self.changed));
        self.ingresses
            .retain(|id, slot| !slot.plan.is_canary || !changed.contains(&id.key.namespace));
        let routes = objects.routes.values().map(|route| (route.created, &route.id));
        let mut all =
            Vec::from_iter(routes.chain(objects.ingresses.values().map(|ingress| (ingress.created, &ingress.id))));
        all.order_by_key(|(created, _)| *created);
        let (blocked, mains) = (Budget::new(budget::BLOCKED, self.parts), Mains::new(objects));
        let mut admission = Admission::new(context, cluster, blocked, &mut self.endpoints);
        for (_, id) in all {
            let namespace = &id.key.namespace;
            match id.kind {
                Kind::Ingress => admission.admit(
                    namespace,
                    self.ingresses.entry(id.clone()).or_default(),
                    |scope, meter| ingress::translate(&objects.ingresses[id], &mains, context, cluster, scope, meter),
                ),
                _ => admission.admit(namespace, self.routes.entry(id.clone()).or_default(), |scope, meter| {
                    routes::translate(&objects.routes[id], context, cluster, scope, meter)
                }),
            }
        }
    }

    /// Returns the owners, and the grants that are assumed.
    fn decide_owners(&mut self, context: &Context, cluster: &dyn Cluster, has_pool: bool) -> (Owners, Lists) {
        fn claimant<'a, T>(
            object: &'a Object<T>,
            claims: &'a [owners::Claim],
            parents: &'a [Arc<str>],
        ) -> (i64, Claimant<'a>) {
            let (namespace, share) = (&object.id.key.namespace, object.annotation(SHARE));
            (
                object.created,
                Claimant {
                    namespace,
                    claims,
                    share,
                    parents,
                },
            )
        }
        let (objects, mut all) = (&self.objects, Vec::new());
        for (id, (claims, parents)) in &context.claims {
            all.extend(objects.gateways.get(id).map(|object| claimant(object, claims, parents)));
            all.extend(
                objects
                    .listener_sets
                    .get(id)
                    .map(|object| claimant(object, claims, parents)),
            );
        }
        // Both maps have the same keys as the objects.
        let ingresses = objects.ingresses.values().zip(self.ingresses.values());
        all.extend(ingresses.map(|(object, slot)| claimant(object, &slot.plan.claims, &[])));
        let routes = objects.routes.values().zip(self.routes.values());
        all.extend(routes.map(|(object, slot)| claimant(object, &slot.plan.claims, &slot.plan.parents)));
        all.order_by_key(|(created, _)| *created);
        let claimants = Vec::from_iter(all.into_iter().map(|(_, claimant)| claimant));
        let of_class = |annotation| {
            objects
                .ingress_classes
                .values()
                .filter(|class| class.spec.controller.as_deref() == Some(CONTROLLER))
                .find_map(|class| class.annotation(annotation))
        };
        let with_login = self
            .ingresses
            .iter()
            .filter_map(|(id, slot)| Some((id, &slot.plan, slot.plan.login.as_ref()?)));
        let mut logins = Logins(with_login.collect());
        logins.0.sort_by_cached_key(|(id, ..)| objects.ingresses[*id].created);
        let names = logins.names(of_class(LOGIN_NAMESPACES));
        let implied = self.ingresses.iter().flat_map(|(id, slot)| {
            slot.plan
                .implied_hosts
                .iter()
                .map(move |host| (host.as_str(), &*id.key.namespace))
        });
        let granted = &context.granted;
        let released = std::mem::take(&mut self.released);
        let demand = Demand {
            named: named_hosts(objects).chain(implied).collect(),
            claimants: &claimants,
            logins: &names,
            grants: &granted.lists,
            default_share: of_class(SHARE),
            released: &released,
            has_namespace: &|name| cluster.has_namespace(name),
            is_adopting: self.records.is_none(),
        };
        let mut owners = Owners::decide(self.records.get_or_insert_default(), &demand);
        logins.invite_servers(&mut owners);
        let mut missing = Lists::default();
        if !granted.are_recorded {
            let survey = Survey {
                context,
                routes: &self.routes,
                ingresses: &self.ingresses,
                logins: &logins,
                names: &names,
                owners: &owners,
                has_pool,
            };
            missing = survey.missing();
        }
        for (namespace, host) in missing.items(GUEST_HOSTS) {
            owners.invite(host, namespace);
        }
        (owners, missing)
    }

    /// Blocks the routes that would get the requests of an object for which not even blocking rules fit.
    fn close_hosts(&self, entries: &mut Entries) {
        let mut closed = Closed::default();
        for (id, _) in self
            .ingresses
            .iter()
            .filter(|(_, slot)| slot.has_only_status() && !slot.plan.is_canary)
        {
            closed.add(id, ingress::hosts(&self.objects.ingresses[id]));
        }
        for (id, _) in self.routes.iter().filter(|(_, slot)| slot.has_only_status()) {
            closed.add(id, self.objects.routes[id].spec.hostnames.iter().map(String::as_str));
        }
        for (id, slot) in &self.ingresses {
            slot.plan
                .routes
                .values()
                .for_each(|route| closed.apply(id, &route.key, entries));
        }
        for (id, slot) in &self.routes {
            slot.plan
                .entry
                .iter()
                .for_each(|(key, _)| closed.apply(id, key, entries));
        }
    }
}

/// Returns every host name with its namespace, also from objects that are refused or of another class.
fn named_hosts(objects: &Objects) -> impl Iterator<Item = (&str, &str)> {
    let of_ingresses = objects.ingresses.values().flat_map(|object| {
        let hosts = ingress::hosts(object).chain(ingress::tls_hosts(object));
        hosts.map(|host| (host, object.namespace()))
    });
    let of_routes = objects.routes.values().flat_map(|object| {
        object
            .spec
            .hostnames
            .iter()
            .map(|host| (host.as_str(), object.namespace()))
    });
    let of_gateways = objects
        .gateways
        .values()
        .map(|object| (&object.spec.listeners, object.namespace()));
    let of_sets = objects
        .listener_sets
        .values()
        .map(|object| (&object.spec.listeners, object.namespace()));
    let of_listeners = of_gateways.chain(of_sets).flat_map(|(listeners, namespace)| {
        listeners
            .iter()
            .filter_map(move |listener| Some((listener.hostname.as_deref()?, namespace)))
    });
    of_ingresses.chain(of_routes).chain(of_listeners)
}

//! Translation of Gateway API and Ingress objects into the data plane's configuration and into statuses. It does no I/O.
//!
//! Gateways, grants and policies are resolved into a [`Context`]. Each route is translated against that, and the result
//! is kept until the route or the context changes. `assemble.rs` then joins the results with the addresses.

mod annotations;
mod assemble;
mod backends;
mod context;
mod ingress;
mod listeners;
pub mod report;
mod routes;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{Entries, Entry};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::Value;

use self::backends::BackendId;
use self::context::Context;
use self::ingress::IngressPlan;
use self::report::Report;
use self::routes::RoutePlan;
use crate::acme::Order;
use crate::addresses::plan::{Allocations, Request};
use crate::api::{Id, Kind, Objects};
use crate::host::Host;

/// The built-in objects that routes refer to.
pub trait Cluster {
    fn namespace_labels(&self, namespace: &str) -> Value;
    fn service(&self, key: &Key) -> Option<Arc<Service>>;
    fn endpoint_slices(&self, service: &Key) -> Vec<Arc<EndpointSlice>>;
    /// Returns the [`Entry::Certificate`] of a TLS Secret, or the reason that it is unusable.
    fn certificate(&self, secret: &Key) -> Result<Arc<Entry>, String>;
    /// Returns `ca.crt` of a ConfigMap, or the reason that it is unusable.
    fn ca_bundle(&self, config_map: &Key) -> Result<String, String>;
}

/// The state of the members.
pub struct Network<'a> {
    pub hosts: &'a [Host],
    pub allocations: &'a Allocations,
    /// All Services of type LoadBalancer.
    pub balancers: &'a [Arc<Service>],
}

/// The result of a translation.
#[derive(Default)]
pub struct Plan {
    pub entries: Entries,
    pub reports: BTreeMap<Id, Arc<Report>>,
    pub requests: Vec<Request>,
    pub orders: Vec<Order>,
}

/// The objects, and the results that are still valid.
#[derive(Default)]
pub struct Translator {
    objects: Objects,
    context: Option<Context>,
    routes: BTreeMap<Id, RoutePlan>,
    ingresses: BTreeMap<Id, IngressPlan>,
    backends: BTreeMap<BackendId, (engenho_gateway_config::Key, Arc<Entry>)>,
}

impl Translator {
    /// Stores or removes an object. Returns whether that can change the plan.
    pub fn apply(&mut self, id: &Id, json: Option<&[u8]>) -> bool {
        let is_changed = self.objects.apply(id, json);
        match id.kind {
            _ if !is_changed => {}
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
                drop(self.routes.remove(id))
            }
            // A canary depends on the other Ingresses of its namespace.
            Kind::Ingress => self.ingresses.retain(|other, plan| other != id && !plan.is_canary),
            _ => self.invalidate(),
        }
        is_changed
    }

    /// Forgets all results. Call it when an object changes that was read through [`Cluster`].
    pub fn invalidate(&mut self) {
        let objects = std::mem::take(&mut self.objects);
        *self = Self {
            objects,
            ..Self::default()
        };
    }

    /// Forgets the endpoints of a Service.
    pub fn invalidate_endpoints(&mut self, service: &Key) {
        self.backends.retain(|backend, _| backend.service != *service);
    }

    /// Returns whether the next plan starts from nothing.
    pub fn is_invalid(&self) -> bool {
        self.context.is_none()
    }

    pub fn plan(&mut self, cluster: &dyn Cluster, network: &Network<'_>) -> Plan {
        let objects = &self.objects;
        let context = &*self.context.get_or_insert_with(|| Context::new(objects, cluster));
        if self.routes.len() < objects.routes.len() {
            for (id, route) in &objects.routes {
                if !self.routes.contains_key(id) {
                    self.routes
                        .insert(id.clone(), routes::translate(route, context, cluster));
                }
            }
        }
        for (id, object) in &objects.ingresses {
            if !self.ingresses.contains_key(id) {
                self.ingresses
                    .insert(id.clone(), ingress::translate(object, objects, cluster));
            }
        }
        let mut plan = assemble::plan(objects, context, &self.routes, &self.ingresses, network);
        let mut known = std::mem::take(&mut self.backends);
        let of_routes = self.routes.values().flat_map(|route| &route.backends);
        for id in of_routes.chain(self.ingresses.values().flat_map(|ingress| &ingress.backends)) {
            if !self.backends.contains_key(id) {
                let backend = known
                    .remove(id)
                    .unwrap_or_else(|| (id.key(), Arc::new(backends::entry(id, context, cluster))));
                self.backends.insert(id.clone(), backend);
            }
        }
        plan.entries.extend(self.backends.values().cloned());
        plan
    }
}

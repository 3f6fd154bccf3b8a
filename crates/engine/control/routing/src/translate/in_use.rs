//! The grants that an upgraded or imported cluster lacks for what it serves.
//!
//! Each plan acts as if it had them, until the grants controller has written them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use engenho_gateway_config::hostname::covers;

use super::admission::Slot;
use super::attachments::{self, Listeners};
use super::context::Context;
use super::grants::{GUEST_HOSTS, Lists, TCP_ROUTE_PORTS, UNVERIFIED_SERVERS, normalized};
use super::ingress::IngressPlan;
use super::logins::{Logins, guarded_hosts, served_hosts};
use super::owners::{Access, LoginNames, Owners, wildcard_of};
use super::routes::RoutePlan;
use super::validation;
use crate::api::Id;

/// The inputs of [`Survey::missing`].
pub(crate) struct Survey<'a> {
    pub context: &'a Context,
    pub routes: &'a BTreeMap<Id, Slot<RoutePlan>>,
    pub ingresses: &'a BTreeMap<Id, Slot<IngressPlan>>,
    pub logins: &'a Logins<'a>,
    pub names: &'a LoginNames<'a>,
    pub owners: &'a Owners,
    pub has_pool: bool,
}

/// The hosts that a login kept from other namespaces' Ingresses, each with the exceptions.
#[derive(Default)]
struct Closed<'a>(HashMap<&'a str, HashSet<&'a str>>);

impl<'a> Closed<'a> {
    fn new(logins: &Logins<'a>, owners: &Owners) -> Self {
        let mut closed = Self::default();
        for &(id, plan, login) in &logins.0 {
            for host in guarded_hosts(plan, login) {
                if owners.access(host, &id.key.namespace) == Access::Owner {
                    closed.close(host, login.server.as_deref());
                }
            }
        }
        for &(_, _, login) in &logins.0 {
            for name in &login.names {
                // Below another namespace's wildcard, the server is a guest on its own name. The oldest login names it.
                let may_be_guest = !owners.has_own_owner(name) && closed.guests(name, owners).is_none();
                closed.close(name, login.server.as_deref().filter(|_| may_be_guest));
            }
        }
        // If the server's Ingress was the first on a host, the application is the guest.
        for &(id, plan, login) in &logins.0 {
            for host in served_hosts(plan) {
                let asks_owner = login.is_on_own_host || login.server.as_deref() == owners.namespace_of(host);
                let is_guest = owners.access(host, &id.key.namespace) != Access::Owner;
                if asks_owner && is_guest && closed.guests(host, owners).is_none() {
                    closed.close(host, Some(&id.key.namespace));
                }
            }
        }
        closed
    }

    fn close(&mut self, host: &'a str, guest: Option<&'a str>) {
        self.0.entry(host).or_default().extend(guest);
    }

    fn guests(&self, host: &str, owners: &Owners) -> Option<&HashSet<&'a str>> {
        let above = || {
            self.0
                .get(wildcard_of(host)?.as_str())
                .filter(|_| !owners.has_own_owner(host))
        };
        self.0.get(host).or_else(above)
    }
}

impl Survey<'_> {
    pub(crate) fn missing(&self) -> Lists {
        let mut missing = Lists::default();
        let listeners = attachments::listeners(self.context);
        self.of_ingresses(&mut missing);
        self.of_gateways(&listeners, &mut missing);
        self.of_wide_routes(&listeners, &mut missing);
        self.of_login_servers(&mut missing);
        missing
    }

    fn need(&self, host: &str, namespace: &str, missing: &mut Lists) {
        if self.owners.access(host, namespace) == Access::Denied {
            missing.add(GUEST_HOSTS, namespace, host);
        }
    }

    /// An Ingress that a list or a login kept out gets no grant.
    fn of_ingresses(&self, missing: &mut Lists) {
        let owners = self.owners;
        let closed = Closed::new(self.logins, owners);
        let plans = || self.ingresses.iter().map(|(id, slot)| (&*id.key.namespace, &slot.plan));
        let was_open = |host: &str, namespace: &str| {
            owners.share_of(host).is_none()
                && !owners.is_reserved(host)
                && closed.guests(host, owners).is_none_or(|all| all.contains(namespace))
        };
        // The names that are only under `tls` go to wider rules.
        let mut without_rules: BTreeSet<&str> = BTreeSet::new();
        without_rules.extend(plans().flat_map(|(_, plan)| &plan.claims).map(|claim| &*claim.host));
        for host in plans().flat_map(|(_, plan)| plan.routes.keys().chain(&plan.implied_hosts)) {
            without_rules.remove(host.as_str());
        }
        for (namespace, plan) in plans() {
            for (host, _) in plan.routes.iter().filter(|(_, route)| !route.is_www_redirect) {
                let is_wide = host.is_empty() || host.starts_with('*');
                let is_covered = |name: &&str| host.is_empty() || wildcard_of(name).as_ref() == Some(host);
                let covered = without_rules.iter().copied().take_while(|_| is_wide).filter(is_covered);
                for name in covered.chain([host.as_str()]).filter(|name| was_open(name, namespace)) {
                    self.need(name, namespace, missing);
                }
            }
            for backend in &plan.uses.backends {
                if let (Some(user), Some((host, _))) = (&backend.lacks_grant, &backend.external) {
                    missing.add(UNVERIFIED_SERVERS, user, &normalized(host));
                }
            }
        }
    }

    fn of_gateways(&self, listeners: &Listeners<'_>, missing: &mut Lists) {
        for (gateway, listener) in listeners.values() {
            if let Some(host) = &listener.spec.hostname
                && gateway.refusal.is_none()
                && listener.invalid.is_none()
            {
                self.need(host, &listener.owner.key.namespace, missing);
            }
        }
        for (id, slot) in self.routes {
            let namespace = &*id.key.namespace;
            for attachment in slot.plan.route().iter().flat_map(|route| &route.attachments) {
                let (gateway, listener) = listeners[&*attachment.listener];
                if attachments::lacks_port(id, gateway, listener, self.context, self.has_pool) {
                    missing.add(TCP_ROUTE_PORTS, namespace, &listener.spec.port.to_string());
                }
                for host in &attachment.hostnames {
                    if !attachments::may_serve(host, namespace, listener, self.owners) {
                        missing.add(GUEST_HOSTS, namespace, host);
                    }
                }
            }
        }
    }

    /// A route with a wildcard or without a host name gets the requests that the other routes of its Gateway leave.
    fn of_wide_routes(&self, listeners: &Listeners<'_>, missing: &mut Lists) {
        let mut names: BTreeMap<&Id, BTreeSet<&str>> = BTreeMap::new();
        for slot in self.routes.values() {
            for gateway in &slot.plan.gateways {
                let own = slot.plan.claims.iter().map(|claim| &*claim.host);
                names.entry(gateway).or_default().extend(own);
            }
        }
        for (gateway, listener) in listeners.values() {
            let own = listener.spec.hostname.as_deref();
            names.entry(&gateway.object.id).or_default().extend(own);
        }
        for (id, slot) in self.routes {
            let attachments = slot.plan.route().into_iter().flat_map(|route| &route.attachments);
            for attachment in attachments.filter(|at| validation::is_wide(at)) {
                let (gateway, listener) = listeners[&*attachment.listener];
                if listener.mode.is_none_or(|mode| !validation::has_host_names(mode)) {
                    continue;
                }
                let patterns = &attachment.hostnames;
                let gets = |name: &&&str| {
                    listener.spec.hostname.as_ref().is_none_or(|own| covers(own, name))
                        && (patterns.is_empty() || patterns.iter().any(|pattern| covers(pattern, name)))
                };
                for name in names[&gateway.object.id].iter().filter(gets) {
                    if !self.owners.is_open(name)
                        && !attachments::may_serve(name, &id.key.namespace, listener, self.owners)
                    {
                        missing.add(GUEST_HOSTS, &id.key.namespace, name);
                    }
                }
            }
        }
    }

    /// The name of a login server is now reserved, but a wildcard may have served it. So may the rules without a host, if
    /// the login's own namespaces have one.
    fn of_login_servers(&self, missing: &mut Lists) {
        let of_ingresses = self.ingresses.iter().map(|(id, slot)| (id, &slot.plan.claims));
        let of_routes = self.routes.iter().map(|(id, slot)| (id, &slot.plan.claims));
        let all = Vec::from_iter(of_ingresses.chain(of_routes));
        let without_host = self
            .ingresses
            .iter()
            .filter(|(_, slot)| slot.plan.routes.contains_key(""));
        let without_host = BTreeSet::from_iter(without_host.map(|(id, _)| &*id.key.namespace));
        for (name, users) in &self.names.users {
            if self.names.listed.is_some() || !self.owners.is_reserved(name) {
                continue;
            }
            let wildcard = wildcard_of(name).unwrap_or_default();
            for (id, claims) in &all {
                if claims.iter().any(|claim| *claim.host == *wildcard) {
                    self.need(name, &id.key.namespace, missing);
                }
            }
            let mut own = users.namespaces.iter().chain(&users.trusted);
            if own.any(|namespace| without_host.contains(namespace)) {
                for namespace in &without_host {
                    self.need(name, namespace, missing);
                }
            }
        }
    }
}

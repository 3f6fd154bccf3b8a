//! The routes that may serve a host, and those that may answer a CA's validation request for it.

use engenho_gateway_config::hostname::wildcard_suffixes;
use engenho_gateway_config::{EVERY_NAMESPACE, OWNED_LISTENER, guest_listener, owner_listener};

use super::Tables;
use super::hosts::key_of;
use super::route::Route;

/// A host that has an owner.
pub(crate) struct OwnedHost<'a> {
    tables: &'a Tables,
    host: &'a str,
    /// The host itself, or the suffix of the wildcard that holds it.
    held_as: &'a str,
    /// Empty if the leader runs 0.4.0 or older, which lists no guests.
    owner: &'a str,
}

impl<'a> OwnedHost<'a> {
    /// Returns `None` if the host has no owner.
    pub(crate) fn find(tables: &'a Tables, host: &'a str) -> Option<Self> {
        let owned = tables.routes.get(OWNED_LISTENER)?;
        let mut keys = [host].into_iter().chain(wildcard_suffixes(host).next());
        keys.find_map(|held_as| {
            let owner = owned.get(held_as)?.oldest.as_ref()?.namespace();
            Some(Self {
                tables,
                host,
                held_as,
                owner,
            })
        })
    }

    /// Returns whether the route's namespace has the owner's rights.
    pub(crate) fn allows(&self, route: &Route) -> bool {
        self.is_listed(&owner_listener(route.namespace()))
    }

    /// Returns whether the route may get the host's requests. The leader has checked the routes that name it.
    pub(crate) fn admits(&self, route: &Route) -> bool {
        let mut names = route.attachments.iter().flat_map(|at| &at.hostnames);
        self.owner.is_empty()
            || self.owner == route.namespace()
            || names.any(|name| [self.host, self.held_as].contains(&key_of(name)))
            || self.is_listed(&guest_listener(route.namespace()))
            || self.is_listed(&guest_listener(EVERY_NAMESPACE))
            || self.allows(route)
    }

    fn is_listed(&self, listener: &str) -> bool {
        self.tables.routes.get(listener).is_some_and(|hosts| {
            let has_all = hosts.lookup("", true).any(|paths| paths.oldest.is_some());
            has_all || hosts.contains(self.host) || hosts.contains(self.held_as)
        })
    }
}

//! The routes of a Gateway that may answer a CA's validation request for a host.

use engenho_gateway_config::hostname::wildcard_suffixes;
use engenho_gateway_config::{OWNED_LISTENER, owner_listener};

use super::Tables;
use super::route::Route;

/// A host that has an owner.
pub struct OwnedHost<'a> {
    tables: &'a Tables,
    host: &'a str,
    /// The host itself, or the suffix of the wildcard that holds it.
    held_as: &'a str,
}

impl<'a> OwnedHost<'a> {
    /// Returns `None` if the host has no owner.
    pub fn find(tables: &'a Tables, host: &'a str) -> Option<Self> {
        let owned = tables.routes.get(OWNED_LISTENER)?;
        let mut keys = [host].into_iter().chain(wildcard_suffixes(host).next());
        let held_as = keys.find(|key| owned.contains(key))?;
        Some(Self { tables, host, held_as })
    }

    /// Returns whether the route's namespace has the owner's rights.
    pub fn allows(&self, route: &Route) -> bool {
        let namespace = route.namespace();
        self.tables.routes.get(&owner_listener(namespace)).is_some_and(|hosts| {
            let has_all = hosts.lookup("", true).any(|paths| paths.oldest.is_some());
            has_all || hosts.contains(self.host) || hosts.contains(self.held_as)
        })
    }
}

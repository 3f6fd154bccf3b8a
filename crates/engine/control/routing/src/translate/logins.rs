//! Protection of the hosts that logins depend on.
//!
//! Any path of such a host gets its users' cookies or passwords, so it is closed to guests. The owner of a login
//! server's name decides who gets in, so that name does not pass to whichever namespace asks next.

use std::collections::{BTreeMap, BTreeSet};

use super::annotations::Login;
use super::ingress::IngressPlan;
use super::owners::{Access, LOGIN_NAMESPACES, LoginNames, Owners, SHARE};
use super::report::Problem;
use crate::api::Id;
use crate::names::SYSTEM;

/// The Ingresses with a login, oldest first.
pub struct Logins<'a>(pub Vec<(&'a Id, &'a IngressPlan, &'a Login)>);

/// The names that had no owner at some time while the login of an Ingress used them.
pub type Unowned = BTreeSet<(Id, String)>;

fn served_hosts(plan: &IngressPlan) -> impl Iterator<Item = &str> {
    plan.claims
        .iter()
        .filter(|claim| claim.is_served)
        .map(|claim| &*claim.host)
}

impl<'a> Logins<'a> {
    /// `listed` is the value of [`LOGIN_NAMESPACES`].
    pub fn names(&self, listed: Option<&'a str>) -> LoginNames<'a> {
        let mut users = BTreeMap::new();
        for (id, _, login) in &self.0 {
            let namespace = if login.is_global { SYSTEM } else { &id.key.namespace };
            for name in &login.names {
                users
                    .entry(name.as_str())
                    .or_insert(Some(namespace))
                    .take_if(|user| *user != namespace);
            }
        }
        LoginNames { users, listed }
    }

    /// Closes the hosts of logins and of their servers to the guests that have no part in the login.
    pub fn close_hosts(&self, owners: &mut Owners) {
        for (id, plan, login) in &self.0 {
            // The cluster-wide login is not meant to give a whole domain to the namespace with its catch-all rule.
            for host in served_hosts(plan).filter(|host| !(login.is_global && host.starts_with('*'))) {
                if owners.access(host, &id.key.namespace) == Access::Owner {
                    owners.close(host, login.server.as_ref());
                }
            }
        }
        for (_, _, login) in &self.0 {
            for name in &login.names {
                // Below another namespace's wildcard, the server is a guest on its own name. The oldest login names it.
                let may_be_guest = !owners.has_own_owner(name) && !owners.is_closed(name);
                owners.close(name, login.server.as_ref().filter(|_| may_be_guest));
            }
        }
        // If the server's Ingress was the first on a host, the application is the guest.
        for (id, plan, login) in &self.0 {
            for host in served_hosts(plan) {
                let asks_owner = login.is_on_own_host || login.server.as_deref() == owners.namespace_of(host);
                if asks_owner && !owners.is_closed(host) && owners.access(host, &id.key.namespace) == Access::Guest {
                    owners.close(host, Some(&id.key.namespace));
                }
            }
        }
    }

    /// Returns the warnings for logins that depend on a namespace which nobody has chosen, and updates `unowned`.
    pub fn warnings(&self, owners: &Owners, names: &LoginNames<'_>, unowned: &mut Unowned) -> Vec<(Id, Problem)> {
        let before = std::mem::take(unowned);
        let mut warnings = Vec::new();
        for &(id, plan, login) in &self.0 {
            let namespace = &*id.key.namespace;
            if let Some(host) = served_hosts(plan).find(|host| owners.access(host, namespace) == Access::Guest) {
                let owner = owners.namespace_of(host).unwrap_or_default();
                let message = format!(
                    "{host} belongs to the namespace {owner}, so other namespaces can get the credentials of this \
                     login: ask its owner to list this namespace in {SHARE}"
                );
                warnings.push((id.clone(), Problem::new("LoginHostShared", message)));
            }
            for name in BTreeSet::from_iter(&login.names) {
                let key = (id.clone(), name.clone());
                if let Some(owner) = owners.namespace_of(name) {
                    if !before.contains(&key) || [namespace, SYSTEM].contains(&owner) || names.lists(owner) {
                        continue;
                    }
                    let message = format!(
                        "the namespace {owner} has claimed {name}, which this login uses: check that it runs your \
                         login server, and list it in {LOGIN_NAMESPACES} on the IngressClass"
                    );
                    warnings.push((id.clone(), Problem::new("LoginHostClaimed", message)));
                }
                unowned.insert(key);
            }
        }
        warnings
    }
}

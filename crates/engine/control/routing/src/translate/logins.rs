//! The host names that logins depend on.
//!
//! The owner of a login server's name decides who gets in, so a free one does not pass to whichever namespace asks next.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::annotations::Login;
use super::ingress::IngressPlan;
use super::owners::{Access, LoginNames, LoginUsers, Owners};
use crate::api::Id;
use crate::names::SYSTEM;

/// The Ingresses with a login, oldest first.
pub(crate) struct Logins<'a>(pub Vec<(&'a Id, &'a IngressPlan, &'a Login)>);

pub(crate) fn served_hosts(plan: &IngressPlan) -> impl Iterator<Item = &str> {
    plan.claims
        .iter()
        .filter(|claim| claim.is_served)
        .map(|claim| &*claim.host)
}

/// Returns the hosts that a login guards. The cluster-wide one is not meant for a whole domain behind a catch-all rule.
pub(crate) fn guarded_hosts<'a>(plan: &'a IngressPlan, login: &'a Login) -> impl Iterator<Item = &'a str> {
    served_hosts(plan).filter(move |host| !(login.is_global && host.starts_with('*')))
}

/// An address belongs to no namespace: the rules without a host serve it.
fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

impl<'a> Logins<'a> {
    /// `listed` is the value of [`super::owners::LOGIN_NAMESPACES`].
    pub(crate) fn names(&self, listed: Option<&'a str>) -> LoginNames<'a> {
        let mut users: BTreeMap<&str, LoginUsers<'_>> = BTreeMap::new();
        for &(id, _, login) in &self.0 {
            let user: &str = if login.is_global { SYSTEM } else { &id.key.namespace };
            let own = Vec::from_iter([user].into_iter().chain(login.server.as_deref()));
            for name in login.names.iter().filter(|name| !is_address(name)) {
                let known = users.entry(name).or_insert_with(|| LoginUsers {
                    namespaces: Vec::new(),
                    trusted: own.clone(),
                });
                known.namespaces.push(user);
                known.trusted.retain(|namespace| own.contains(namespace));
            }
        }
        LoginNames { users, listed }
    }

    /// Lets the namespace of the Service in an owner's `auth-url` add paths, unless the owner has a list. That Service
    /// gets the cookies of every request anyway.
    pub(crate) fn invite_servers(&self, owners: &mut Owners) {
        for (id, plan, login) in &self.0 {
            let Some(server) = &login.server else { continue };
            for host in guarded_hosts(plan, login) {
                if owners.access(host, &id.key.namespace) == Access::Owner && owners.share_of(host).is_none() {
                    owners.invite(host, server);
                }
            }
        }
    }
}

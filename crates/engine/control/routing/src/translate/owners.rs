//! Ownership of host names.
//!
//! A name belongs to the namespace that first served it, for as long as one of its objects names it. A wildcard also
//! holds the free names one label below it, unless another namespace was in that domain first. The time of an object's
//! creation says nothing about when a name was added to it, so the owners are recorded.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use foundation::ordered::Order;

use super::reader::items;
use crate::api::Id;
use crate::names::SYSTEM;

/// On the owner's object, the namespaces that may use its hosts as if they owned them, or `*`. No other may then add
/// paths. On an IngressClass, the default.
pub const SHARE: &str = "engenho.io/share-hosts";
/// On an IngressClass, the namespaces that may claim the name of another namespace's login server.
pub const LOGIN_NAMESPACES: &str = "engenho.io/login-namespaces";
/// A longer list shares with nobody.
const SHARE_BYTES_MAX: usize = 2_048;
/// The names of one namespace must fit into a ConfigMap. Further ones have no owner.
const RECORD_BYTES_MAX: usize = 900 * 1024;

/// Follows a wildcard in the records if it holds no names below it.
const OPEN: &str = " open";

/// The namespace of each name.
pub type Records = BTreeMap<Arc<str>, Arc<str>>;

/// An object's use of a name.
pub struct Claim {
    pub host: Arc<str>,
    /// False if the object only lists it under `tls`. That yields to a namespace that serves it.
    pub is_served: bool,
    pub wants_certificate: bool,
}

/// An object that is served.
pub struct Claimant<'a> {
    pub id: &'a Id,
    pub namespace: &'a Arc<str>,
    pub claims: &'a [Claim],
    /// The value of [`SHARE`].
    pub share: Option<&'a str>,
    /// The namespaces of the Gateways and ListenerSets that it is attached to.
    pub parents: &'a [Arc<str>],
}

/// The names of login servers.
pub struct LoginNames<'a> {
    /// Each name with the namespace whose logins use it, or `None` for several.
    pub users: BTreeMap<&'a str, Option<&'a str>>,
    /// The value of [`LOGIN_NAMESPACES`].
    pub listed: Option<&'a str>,
}

impl LoginNames<'_> {
    pub fn lists(&self, namespace: &str) -> bool {
        items(self.listed.unwrap_or_default()).any(|listed| listed == namespace)
    }
}

/// The rights of a namespace on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It may get and supply certificates.
    Owner,
    /// It may add paths.
    Guest,
    Denied,
}

struct Owner {
    namespace: Arc<str>,
    share: Option<Arc<str>>,
    /// True for a wildcard that holds no names below it.
    is_open: bool,
}

/// The owners in one plan.
#[derive(Default)]
pub struct Owners {
    by_host: HashMap<Arc<str>, Owner>,
    default_share: Option<Arc<str>>,
    /// The namespaces to whose listeners the owner of a host has attached it.
    entrusted: HashSet<(Arc<str>, Arc<str>)>,
    /// The hosts that a login depends on, with the only namespaces that may be guests there.
    closed: HashMap<Arc<str>, HashSet<Arc<str>>>,
    /// The names of login servers that no object of their owner has.
    reserved: HashSet<Arc<str>>,
}

/// Returns the wildcard that covers a name, which is the name itself for a wildcard.
pub fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// The namespaces that use each domain, or a name one label below it.
#[derive(Default)]
struct Domains(HashMap<String, Option<Arc<str>>>);

impl Domains {
    fn add(&mut self, host: &str, namespace: &Arc<str>) {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        for domain in [host].into_iter().chain(parent) {
            let user = self.0.entry(domain.to_owned());
            // `None` stands for several.
            user.or_insert_with(|| Some(Arc::clone(namespace)))
                .take_if(|user| user != namespace);
        }
    }

    /// Returns whether a namespace's wildcard must leave a domain's free names to everyone: it is a top-level domain, or
    /// another namespace already uses it.
    fn is_public(&self, domain: &str, namespace: &Arc<str>) -> bool {
        let is_foreign = |user: &Option<Arc<str>>| user.as_ref() != Some(namespace);
        **namespace != *SYSTEM && (!domain.contains('.') || self.0.get(domain).is_some_and(is_foreign))
    }
}

fn share_list(text: &str) -> Arc<str> {
    if text.len() <= SHARE_BYTES_MAX { text } else { "" }.into()
}

impl Owners {
    /// Updates `records`, and returns the owners.
    ///
    /// `named` has every name in any object with its namespace, and `claimants` are sorted by age. `is_adopting` is for
    /// a cluster without records, where a shared name goes to the namespace that supplies its certificate.
    pub fn decide<'a>(
        records: &mut Arc<Records>,
        named: impl Iterator<Item = (&'a str, &'a str)>,
        claimants: &[Claimant<'_>],
        logins: &LoginNames<'_>,
        default_share: Option<&str>,
        is_adopting: bool,
    ) -> Self {
        let mut owners = Self {
            default_share: default_share.map(share_list),
            ..Self::default()
        };
        let mut bytes: HashMap<Arc<str>, usize> = HashMap::new();
        for (host, namespace) in named {
            let open = || records.get_key_value(format!("{host}{OPEN}").as_str());
            let record = records
                .get_key_value(host)
                .or_else(|| host.starts_with('*').then(open)?);
            if let Some((record, namespace)) = record.filter(|(_, owner)| ***owner == *namespace)
                && owners.insert(record, namespace)
            {
                *bytes.entry(Arc::clone(namespace)).or_default() += record.len() + 1;
            }
        }
        let holders = owners.reserve(records, claimants, logins);
        if owners.by_host.len() < records.len() {
            Arc::make_mut(records).retain(|record, _| owners.by_host.contains_key(record.trim_end_matches(OPEN)));
        }
        for (name, holder) in holders {
            owners.insert(&name, &holder.clone().unwrap_or_else(|| SYSTEM.into()));
            let Some(holder) = holder else { continue };
            let used = bytes.entry(Arc::clone(&holder)).or_default();
            if *used < RECORD_BYTES_MAX {
                *used += name.len() + 1;
                Arc::make_mut(records).insert(name, holder);
            }
        }
        let all = || {
            claimants
                .iter()
                .flat_map(|claimant| claimant.claims.iter().map(move |claim| (claimant, claim)))
        };
        owners.apply_terms(claimants);
        let mut new: Vec<_> = all()
            .filter(|(_, claim)| claim.is_served && !owners.by_host.contains_key(&claim.host))
            .collect();
        if is_adopting {
            new.order_by_key(|(_, claim)| (!claim.wants_certificate, claim.host.starts_with('*')));
        }
        let mut domains = new
            .iter()
            .any(|(_, claim)| claim.host.starts_with('*'))
            .then(Domains::default);
        if let Some(domains) = &mut domains {
            owners
                .by_host
                .iter()
                .for_each(|(host, owner)| domains.add(host, &owner.namespace));
        }
        let mut has_new = false;
        for (claimant, claim) in new {
            let is_free = owners.owner(&claim.host).is_none_or(|above| {
                above.namespace == *claimant.namespace
                    || claimant.parents.contains(&above.namespace)
                    || claim.wants_certificate && owners.is_shared(above, claimant.namespace) == Some(true)
            });
            let used = bytes.entry(Arc::clone(claimant.namespace)).or_default();
            let record = match (&domains, claim.host.strip_prefix("*.")) {
                (Some(domains), Some(domain)) if domains.is_public(domain, claimant.namespace) => {
                    format!("{}{OPEN}", claim.host).into()
                }
                _ => Arc::clone(&claim.host),
            };
            if is_free && *used < RECORD_BYTES_MAX && owners.insert(&record, claimant.namespace) {
                (*used, has_new) = (*used + record.len() + 1, true);
                Arc::make_mut(records).insert(record, Arc::clone(claimant.namespace));
                if let Some(domains) = &mut domains {
                    domains.add(&claim.host, claimant.namespace);
                }
                if let Some(owner) = owners
                    .by_host
                    .get_mut(&claim.host)
                    .filter(|_| claim.host.starts_with('*'))
                {
                    owner.share = claimant.share.map(share_list);
                }
            }
        }
        for (claimant, claim) in all().filter(|(_, claim)| !claim.is_served) {
            has_new |= owners.owner(&claim.host).is_none() && owners.insert(&claim.host, claimant.namespace);
        }
        if has_new {
            owners.apply_terms(claimants);
        }
        owners
    }

    /// Returns the holders of the login servers' names that would otherwise be free: a claimant that may take the name,
    /// or else its last owner. `None` keeps a name for the namespaces in [`LOGIN_NAMESPACES`].
    fn reserve(
        &mut self,
        records: &Records,
        claimants: &[Claimant<'_>],
        logins: &LoginNames<'_>,
    ) -> HashMap<Arc<str>, Option<Arc<str>>> {
        let mut holders = HashMap::new();
        for &name in logins.users.keys().filter(|name| !self.by_host.contains_key(**name)) {
            let is_free = self.owner(name).is_none();
            let of_wildcard = || records.get(wildcard_of(name)?.as_str()).filter(|_| is_free);
            let last = records.get(name).or_else(of_wildcard);
            if last.is_some() || is_free && logins.listed.is_some() {
                self.reserved.insert(name.into());
                holders.insert(name.into(), last.cloned());
            }
        }
        for claimant in claimants {
            for claim in claimant.claims.iter().filter(|claim| claim.is_served) {
                let is_only_user = || logins.users.get(&*claim.host) == Some(&Some(&**claimant.namespace));
                if self.is_reserved(&claim.host)
                    && (logins.lists(claimant.namespace) || is_only_user() && self.owner(&claim.host).is_none())
                {
                    self.reserved.remove(&claim.host);
                    holders.insert(Arc::clone(&claim.host), Some(Arc::clone(claimant.namespace)));
                }
            }
        }
        holders
    }

    /// Returns whether a name has an owner only because a login uses it.
    pub fn is_reserved(&self, host: &str) -> bool {
        self.reserved.contains(host)
    }

    /// Returns whether a name is held as itself, rather than by a wildcard.
    pub fn has_own_owner(&self, host: &str) -> bool {
        self.by_host.contains_key(host)
    }

    /// Closes a host to all guests except those that a call names.
    pub fn close(&mut self, host: &str, guest: Option<&Arc<str>>) {
        self.closed.entry(host.into()).or_default().extend(guest.cloned());
    }

    /// Returns the permitted guests if a host is closed, or the wildcard that holds it.
    fn guests(&self, host: &str) -> Option<&HashSet<Arc<str>>> {
        let above = || {
            self.closed
                .get(wildcard_of(host)?.as_str())
                .filter(|_| !self.has_own_owner(host))
        };
        self.closed.get(host).or_else(above)
    }

    pub fn is_closed(&self, host: &str) -> bool {
        self.guests(host).is_some()
    }

    /// Returns false if the name has an owner.
    fn insert(&mut self, record: &Arc<str>, namespace: &Arc<str>) -> bool {
        let open = record.strip_suffix(OPEN);
        let host = open.map_or_else(|| Arc::clone(record), Arc::from);
        let is_new = !self.by_host.contains_key(&host);
        if is_new {
            self.by_host.insert(
                host,
                Owner {
                    namespace: Arc::clone(namespace),
                    share: None,
                    is_open: open.is_some(),
                },
            );
        }
        is_new
    }

    /// Notes with whom the owners share their names. Of several lists for one name, the oldest object's applies.
    fn apply_terms(&mut self, claimants: &[Claimant<'_>]) {
        for claimant in claimants {
            let share = claimant.share.map(share_list);
            for claim in claimant.claims {
                let owner = self.by_host.get_mut(&claim.host);
                let Some(owner) = owner.filter(|owner| owner.namespace == *claimant.namespace) else {
                    continue;
                };
                owner.share = owner.share.take().or_else(|| share.clone());
                let parents = claimant.parents.iter().filter(|parent| *parent != claimant.namespace);
                self.entrusted
                    .extend(parents.map(|parent| (Arc::clone(&claim.host), Arc::clone(parent))));
            }
        }
    }

    fn owner(&self, host: &str) -> Option<&Owner> {
        let above = || {
            self.by_host
                .get(wildcard_of(host)?.as_str())
                .filter(|owner| !owner.is_open)
        };
        self.by_host.get(host).or_else(above)
    }

    /// Returns whether a name is a wildcard that holds no names below it.
    pub fn is_open(&self, host: &str) -> bool {
        self.by_host.get(host).is_some_and(|owner| owner.is_open)
    }

    /// Returns each host with a namespace to whose listeners its owner has attached it, in no order.
    pub fn entrusted(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entrusted.iter().map(|(host, namespace)| (&**host, &**namespace))
    }

    /// Returns `None` if the owner has no list.
    fn is_shared(&self, owner: &Owner, namespace: &str) -> Option<bool> {
        let list = owner.share.as_ref().or(self.default_share.as_ref())?;
        Some(list.split(',').any(|listed| [namespace, "*"].contains(&listed.trim())))
    }

    pub fn namespace_of(&self, host: &str) -> Option<&str> {
        self.owner(host).map(|owner| &*owner.namespace)
    }

    /// Returns each name that has an owner of its own, with that namespace, in no order.
    pub fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.by_host.iter().map(|(host, owner)| (&**host, &*owner.namespace))
    }

    /// Write access to kube-system controls the cluster, so that namespace counts as an owner of every name.
    pub fn access(&self, host: &str, namespace: &str) -> Access {
        let Some(owner) = self
            .owner(host)
            .filter(|owner| *owner.namespace != *namespace && namespace != SYSTEM)
        else {
            return Access::Owner;
        };
        match self.is_shared(owner, namespace) {
            Some(true) => Access::Owner,
            _ if self.entrusted.contains(&(host.into(), namespace.into())) => Access::Owner,
            Some(false) => Access::Denied,
            None if self.guests(host).is_some_and(|guests| !guests.contains(namespace)) => Access::Denied,
            None => Access::Guest,
        }
    }
}

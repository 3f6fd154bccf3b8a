//! Ownership of host names.
//!
//! A name belongs to the namespace that first served it, until that is deleted or an administrator moves or releases
//! the name. A wildcard also holds the free names one label below it, unless another namespace was in that domain first.
//! The time of an object's creation says nothing about when a name was added to it, so the owners are recorded.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use foundation::ordered::Order;

use super::grants::{GUEST_HOSTS, HOSTS, Lists};
use super::reader::items;
use super::records::{NAMES_BYTES_MAX, Record, Records};
use crate::names::SYSTEM;

/// On the owner's object, the namespaces that may use its hosts as if they owned them, or `*`. On an IngressClass, the
/// default.
pub(crate) const SHARE: &str = "engenho.io/share-hosts";
/// On an IngressClass, the namespaces that may claim the name of another namespace's login server.
pub(crate) const LOGIN_NAMESPACES: &str = "engenho.io/login-namespaces";
/// A longer list shares with nobody.
const SHARE_BYTES_MAX: usize = 2_048;

/// An object's use of a name.
pub(crate) struct Claim {
    pub host: Arc<str>,
    /// False if the object only lists it under `tls`. That yields to a namespace that serves it.
    pub is_served: bool,
    pub wants_certificate: bool,
    /// The namespace of a listener that has the wildcard above the name, and admits the object.
    pub sponsor: Option<Arc<str>>,
}

/// An object that is served.
pub(crate) struct Claimant<'a> {
    pub namespace: &'a Arc<str>,
    pub claims: &'a [Claim],
    /// The value of [`SHARE`].
    pub share: Option<&'a str>,
    /// The namespaces of the Gateways and ListenerSets that it is attached to.
    pub parents: &'a [Arc<str>],
}

/// The logins that use one name.
pub(crate) struct LoginUsers<'a> {
    /// Their namespaces, the oldest login's first.
    pub namespaces: Vec<&'a str>,
    /// The namespaces that all of them rely on anyway: their own, and that of their Service.
    pub trusted: Vec<&'a str>,
}

/// The names of login servers.
pub(crate) struct LoginNames<'a> {
    pub users: BTreeMap<&'a str, LoginUsers<'a>>,
    /// The value of [`LOGIN_NAMESPACES`].
    pub listed: Option<&'a str>,
}

impl<'a> LoginNames<'a> {
    fn lists(&self, namespace: &str) -> bool {
        items(self.listed.unwrap_or_default()).any(|listed| listed == namespace)
    }

    /// Returns the namespaces that need no grant for a name that nobody serves. There are none while the namespace that
    /// has reserved it is without its login.
    fn trusted(&self, name: &str, holder: Option<&Record>) -> &[&'a str] {
        let has_holder = |users: &&LoginUsers<'_>| holder.is_none_or(|it| users.namespaces.contains(&&*it.namespace));
        match self.users.get(name).filter(has_holder) {
            Some(users) => &users.trusted,
            None => &[],
        }
    }
}

/// The inputs of [`Owners::decide`].
pub(crate) struct Demand<'a> {
    /// Every name in any object, with its namespace.
    pub named: HashSet<(&'a str, &'a str)>,
    /// Sorted by age.
    pub claimants: &'a [Claimant<'a>],
    pub logins: &'a LoginNames<'a>,
    pub grants: &'a Lists,
    pub default_share: Option<&'a str>,
    /// The records that an administrator has removed.
    pub released: &'a Records,
    pub has_namespace: &'a dyn Fn(&str) -> bool,
    /// True in a cluster without records, where a shared name goes to the namespace that supplies its certificate.
    pub is_adopting: bool,
}

/// The rights of a namespace on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// It may get and supply certificates.
    Owner,
    /// It may add paths.
    Guest,
    Denied,
}

/// The owners in one plan.
#[derive(Default)]
pub(crate) struct Owners {
    by_host: HashMap<Arc<str>, Record>,
    /// The names among them that are only held for this plan.
    unrecorded: HashSet<Arc<str>>,
    /// The size of each namespace's records.
    bytes: HashMap<Arc<str>, usize>,
    default_share: Option<Arc<str>>,
    /// The namespaces to whose listeners the owner of a host has attached it.
    entrusted: HashSet<(Arc<str>, Arc<str>)>,
    /// The hosts on which each namespace may add paths.
    guests: HashMap<Arc<str>, BTreeSet<Arc<str>>>,
}

/// Returns the wildcard that covers a name, which is the name itself for a wildcard.
pub(crate) fn wildcard_of(host: &str) -> Option<String> {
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

/// Returns a list without white space.
fn share_list(text: &str) -> Arc<str> {
    let is_name = |item: &&str| text.len() <= SHARE_BYTES_MAX && !item.contains(char::is_whitespace);
    Vec::from_iter(items(text).filter(is_name)).join(",").into()
}

fn claims<'a>(claimants: &'a [Claimant<'a>]) -> impl Iterator<Item = (&'a Claimant<'a>, &'a Claim)> {
    claimants
        .iter()
        .flat_map(|claimant| claimant.claims.iter().map(move |claim| (claimant, claim)))
}

impl Owners {
    /// Updates `records`, and returns the owners.
    pub(crate) fn decide(records: &mut Arc<Records>, demand: &Demand<'_>) -> Self {
        let mut owners = Self {
            default_share: demand.default_share.map(share_list),
            ..Self::default()
        };
        owners.keep(records, demand);
        owners.assign(demand.grants);
        for (namespace, host) in demand.grants.items(GUEST_HOSTS) {
            owners.invite(host, namespace);
        }
        owners.give_login_names(demand);
        // Without a list, a server that arrives together with its first login may as well have come before it.
        if demand.logins.listed.is_some() {
            owners.reserve(demand.logins);
        }
        owners.apply_terms(demand.claimants);
        let mut has_new = owners.claim_free_names(demand);
        owners.reserve(demand.logins);
        for (claimant, claim) in claims(demand.claimants).filter(|(_, claim)| !claim.is_served) {
            if owners.owner(&claim.host).is_none() {
                let record = Record::new(claimant.namespace);
                owners.by_host.insert(Arc::clone(&claim.host), record);
                owners.unrecorded.insert(Arc::clone(&claim.host));
                has_new = true;
            }
        }
        if has_new {
            owners.apply_terms(demand.claimants);
        }
        let lasting = || {
            let all = owners.by_host.iter();
            all.filter(|(host, _)| !owners.unrecorded.contains(*host))
        };
        let is_known = |(host, record): (&Arc<str>, &Record)| records.get(host) == Some(record);
        if lasting().count() != records.len() || !lasting().all(is_known) {
            let changed = lasting().map(|(host, record)| (Arc::clone(host), record.clone()));
            *records = Arc::new(changed.collect());
        }
        owners
    }

    /// Takes over the records, except for unused names that are released, whose namespace is gone, or that fill its room.
    fn keep(&mut self, records: &Records, demand: &Demand<'_>) {
        let mut stored: HashMap<&str, usize> = HashMap::new();
        for (host, record) in records {
            *stored.entry(&record.namespace).or_default() += record.bytes(host);
        }
        for (host, record) in records {
            let namespace = &*record.namespace;
            let is_released = || demand.released.get(host).is_some_and(|it| *it.namespace == *namespace);
            let is_unused = !demand.named.contains(&(&**host, namespace));
            if is_unused
                && (is_released() || stored[namespace] >= NAMES_BYTES_MAX || !(demand.has_namespace)(namespace))
            {
                continue;
            }
            self.record(host, record.clone());
        }
    }

    /// Applies the administrator's assignments. If several namespaces list a name, its owner among them keeps it.
    fn assign(&mut self, grants: &Lists) {
        for (namespace, host) in grants.items(HOSTS) {
            match self.by_host.get_mut(host) {
                Some(owner) if grants.has(HOSTS, &owner.namespace, host) => {
                    owner.is_open = false;
                    owner.is_reserved = false;
                }
                _ => self.record(&host.into(), Record::new(namespace)),
            }
        }
    }

    /// Gives the names of login servers to the namespaces that may take them.
    fn give_login_names(&mut self, demand: &Demand<'_>) {
        let logins = demand.logins;
        let asked = claims(demand.claimants).filter(|(_, claim)| claim.is_served);
        for (claimant, claim) in asked.filter(|(_, claim)| logins.users.contains_key(&*claim.host)) {
            let name = &*claim.host;
            let namespace = claimant.namespace;
            let is_in_use = |owner: &Record| {
                demand.named.contains(&(name, &*owner.namespace)) || demand.grants.has(HOSTS, &owner.namespace, name)
            };
            let may_take = match self.by_host.get(name) {
                Some(owner) if !owner.is_reserved => {
                    owner.namespace != *namespace && logins.lists(namespace) && !is_in_use(owner)
                }
                None if self.owner(name).is_some() => false,
                holder => {
                    **namespace == *SYSTEM
                        || logins.lists(namespace)
                        || logins.trusted(name, holder).contains(&&**namespace)
                        || self.is_invited(name, namespace)
                }
            };
            if may_take && self.has_room(namespace) {
                self.record(&claim.host, Record::new(namespace));
            }
        }
    }

    /// Records the free names of login servers for the namespaces of their oldest logins.
    fn reserve(&mut self, logins: &LoginNames<'_>) {
        for (&name, users) in &logins.users {
            let first = users.namespaces[0];
            if self.owner(name).is_none() && self.has_room(first) {
                let mut record = Record::new(&first.into());
                record.is_reserved = true;
                self.record(&name.into(), record);
            }
            if self.is_reserved(name) {
                for namespace in logins.trusted(name, self.by_host.get(name)) {
                    self.invite(name, namespace);
                }
            }
        }
    }

    /// Returns whether any name has got an owner.
    fn claim_free_names(&mut self, demand: &Demand<'_>) -> bool {
        let mut new: Vec<_> = claims(demand.claimants)
            .filter(|(_, claim)| claim.is_served && !self.by_host.contains_key(&claim.host))
            .collect();
        if demand.is_adopting {
            new.order_by_key(|(_, claim)| (!claim.wants_certificate, claim.host.starts_with('*')));
        }
        let has_wildcard = new.iter().any(|(_, claim)| claim.host.starts_with('*'));
        let mut domains = has_wildcard.then(Domains::default);
        if let Some(domains) = &mut domains {
            for (host, owner) in &self.by_host {
                domains.add(host, &owner.namespace);
            }
        }
        let mut has_new = false;
        for (claimant, claim) in new {
            let namespace = claimant.namespace;
            let is_free = self.owner(&claim.host).is_none_or(|above| {
                above.namespace == *namespace
                    || claim.sponsor.as_ref() == Some(&above.namespace)
                    || claim.wants_certificate && self.is_shared(above, namespace) == Some(true)
            });
            if !is_free || self.by_host.contains_key(&claim.host) || !self.has_room(namespace) {
                continue;
            }
            let mut record = Record::new(namespace);
            if let Some(domains) = &mut domains {
                let domain = claim.host.strip_prefix("*.");
                record.is_open = domain.is_some_and(|domain| domains.is_public(domain, namespace));
                record.share = claimant.share.map(share_list);
                domains.add(&claim.host, namespace);
            }
            self.record(&claim.host, record);
            has_new = true;
        }
        has_new
    }

    fn has_room(&self, namespace: &str) -> bool {
        self.bytes.get(namespace).is_none_or(|used| *used < NAMES_BYTES_MAX)
    }

    fn record(&mut self, host: &Arc<str>, record: Record) {
        *self.bytes.entry(Arc::clone(&record.namespace)).or_default() += record.bytes(host);
        self.by_host.insert(Arc::clone(host), record);
    }

    /// Notes with whom the owners share their names. Of several lists for one name, the oldest object's applies. A name
    /// without an object keeps its last list.
    fn apply_terms(&mut self, claimants: &[Claimant<'_>]) {
        let mut seen = HashSet::new();
        for claimant in claimants {
            let share = claimant.share.map(share_list);
            for claim in claimant.claims {
                let owner = self.by_host.get_mut(&claim.host);
                let Some(owner) = owner.filter(|owner| owner.namespace == *claimant.namespace) else {
                    continue;
                };
                if seen.insert(&*claim.host) || owner.share.is_none() {
                    owner.share.clone_from(&share);
                }
                owner.is_reserved &= !claim.is_served;
                let parents = claimant.parents.iter().filter(|parent| *parent != claimant.namespace);
                self.entrusted
                    .extend(parents.map(|parent| (Arc::clone(&claim.host), Arc::clone(parent))));
            }
        }
    }

    /// Lets a namespace add paths to a host, or to the names that a wildcard holds.
    pub(crate) fn invite(&mut self, host: &str, namespace: &str) {
        self.guests.entry(namespace.into()).or_default().insert(host.into());
    }

    fn is_invited(&self, host: &str, namespace: &str) -> bool {
        self.guests
            .get(namespace)
            .is_some_and(|hosts| hosts.contains(host) || self.held_as(host).is_some_and(|held| hosts.contains(held)))
    }

    /// Returns the hosts that a namespace was [invited](Self::invite) to.
    pub(crate) fn invitations(&self, namespace: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.guests.get(namespace).into_iter().flatten().map(|host| &**host)
    }

    /// Returns whether a name has an owner only because a login uses it.
    pub(crate) fn is_reserved(&self, host: &str) -> bool {
        self.by_host.get(host).is_some_and(|owner| owner.is_reserved)
    }

    /// Returns whether a name is held as itself, rather than by a wildcard.
    pub(crate) fn has_own_owner(&self, host: &str) -> bool {
        self.by_host.contains_key(host)
    }

    fn holder(&self, host: &str) -> Option<(&Arc<str>, &Record)> {
        let above = || {
            self.by_host
                .get_key_value(wildcard_of(host)?.as_str())
                .filter(|(_, owner)| !owner.is_open)
        };
        self.by_host.get_key_value(host).or_else(above)
    }

    fn owner(&self, host: &str) -> Option<&Record> {
        self.holder(host).map(|(_, owner)| owner)
    }

    /// Returns the name itself, or the wildcard that holds it.
    pub(crate) fn held_as(&self, host: &str) -> Option<&str> {
        self.holder(host).map(|(name, _)| &**name)
    }

    /// Returns whether a name is a wildcard that holds no names below it.
    pub(crate) fn is_open(&self, host: &str) -> bool {
        self.by_host.get(host).is_some_and(|owner| owner.is_open)
    }

    /// Returns each host with a namespace to whose listeners its owner has attached it, in no order.
    pub(crate) fn entrusted(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entrusted.iter().map(|(host, namespace)| (&**host, &**namespace))
    }

    /// Returns the namespaces that a host is shared with, or `None` if its owner has no list.
    pub(crate) fn share_of(&self, host: &str) -> Option<&str> {
        self.list_of(self.owner(host)?)
    }

    fn list_of<'a>(&'a self, owner: &'a Record) -> Option<&'a str> {
        owner.share.as_deref().or(self.default_share.as_deref())
    }

    fn is_shared(&self, owner: &Record, namespace: &str) -> Option<bool> {
        Some(items(self.list_of(owner)?).any(|listed| [namespace, "*"].contains(&listed)))
    }

    pub(crate) fn namespace_of(&self, host: &str) -> Option<&str> {
        self.owner(host).map(|owner| &*owner.namespace)
    }

    /// Returns each name that has an owner of its own, with that namespace, in no order.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.by_host.iter().map(|(host, owner)| (&**host, &*owner.namespace))
    }

    /// Write access to kube-system controls the cluster, so that namespace counts as an owner of every name.
    pub(crate) fn access(&self, host: &str, namespace: &str) -> Access {
        let is_foreign = |owner: &&Record| *owner.namespace != *namespace && namespace != SYSTEM;
        match self.owner(host).filter(is_foreign) {
            None => Access::Owner,
            Some(owner) if self.is_shared(owner, namespace) == Some(true) => Access::Owner,
            Some(_) if self.entrusted.contains(&(host.into(), namespace.into())) => Access::Owner,
            Some(_) if self.is_invited(host, namespace) => Access::Guest,
            Some(_) => Access::Denied,
        }
    }

    /// Returns the reason that a namespace is [denied](Access::Denied) a host, and the ways out.
    pub(crate) fn denial(&self, host: &str, namespace: &str) -> String {
        let assign = format!("`kubectl annotate namespace {namespace} {HOSTS}={host}`");
        if self.is_reserved(host) {
            return format!(
                "{host} is reserved for another namespace's login, so it is not served here: ask an administrator to run \
                 {assign}"
            );
        }
        let owner = self.namespace_of(host).unwrap_or_default();
        format!(
            "{host} belongs to the namespace {owner}, so it is not served here: ask its owner to list this namespace in \
             {SHARE}, or an administrator to move it with {assign}"
        )
    }
}

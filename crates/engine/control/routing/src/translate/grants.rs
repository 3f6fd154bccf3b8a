//! The rights that an administrator gives to a namespace, as annotations of its Namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::pod_grants::{RECORDED, STATE};
use k8s_openapi::api::core::v1::Namespace;

use super::reader::items;
use crate::names::SYSTEM;

/// The host names that the namespace owns, whoever had them before.
pub(crate) const HOSTS: &str = "engenho.io/hosts";
/// The host names of other namespaces on which it may serve paths.
pub(crate) const GUEST_HOSTS: &str = "engenho.io/guest-hosts";
/// The ports among 80 and 443 on which it may have a TCPRoute.
pub(crate) const TCP_ROUTE_PORTS: &str = "engenho.io/tcp-route-ports";
/// The outside servers whose certificates are not verified for it.
pub(crate) const UNVERIFIED_SERVERS: &str = "engenho.io/unverified-servers";

const ALL: [&str; 4] = [HOSTS, GUEST_HOSTS, TCP_ROUTE_PORTS, UNVERIFIED_SERVERS];

/// The items of each annotation and namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lists(BTreeMap<&'static str, BTreeMap<Arc<str>, BTreeSet<String>>>);

impl Lists {
    pub(crate) fn add(&mut self, annotation: &'static str, namespace: &str, item: &str) {
        let list = self.0.entry(annotation).or_default().entry(namespace.into());
        list.or_default().insert(item.to_owned());
    }

    pub(crate) fn get(&self, annotation: &str, namespace: &str) -> Option<&BTreeSet<String>> {
        self.0.get(annotation)?.get(namespace)
    }

    pub(crate) fn has(&self, annotation: &str, namespace: &str, item: &str) -> bool {
        self.get(annotation, namespace).is_some_and(|list| list.contains(item))
    }

    /// Returns each item of an annotation with its namespace.
    pub(crate) fn items(&self, annotation: &str) -> impl Iterator<Item = (&Arc<str>, &str)> + use<'_> {
        let lists = self.0.get(annotation).into_iter().flatten();
        lists.flat_map(|(namespace, list)| list.iter().map(move |item| (namespace, item.as_str())))
    }

    /// Returns each list with its annotation and namespace.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, &str, &BTreeSet<String>)> {
        self.0.iter().flat_map(|(annotation, lists)| {
            lists
                .iter()
                .map(move |(namespace, list)| (*annotation, &**namespace, list))
        })
    }
}

/// The grants of some Namespaces.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct NamespaceGrants {
    pub lists: Lists,
    /// False after an upgrade or an import, until what is in use has been granted. See [`super::in_use`].
    pub are_recorded: bool,
}

impl NamespaceGrants {
    pub(crate) fn read<'a>(namespaces: impl IntoIterator<Item = &'a Arc<Namespace>>) -> Self {
        let mut grants = Self::default();
        for namespace in namespaces {
            let name = namespace.metadata.name.as_deref().unwrap_or_default();
            let value = |key: &str| namespace.metadata.annotations.as_ref()?.get(key).map(String::as_str);
            grants.are_recorded |= name == SYSTEM && value(STATE) == Some(RECORDED);
            for annotation in ALL {
                for item in items(value(annotation).unwrap_or_default()).flat_map(str::split_whitespace) {
                    grants.lists.add(annotation, name, &normalized(item));
                }
            }
        }
        grants
    }
}

/// Returns a host in lower case, without brackets or a final dot.
pub(crate) fn normalized(host: &str) -> String {
    host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}

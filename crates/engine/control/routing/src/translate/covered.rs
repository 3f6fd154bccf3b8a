//! The names of other namespaces for which a wildcard certificate is valid.

use std::collections::BTreeMap;

use super::owners::{Access, Owners};

/// An index of the owned names by their parent domain, which is built when the first wildcard is ordered.
pub(crate) struct CoveredNames<'a> {
    owners: &'a Owners,
    by_domain: Option<BTreeMap<&'a str, Vec<&'a str>>>,
    /// The results so far, by domain and namespace.
    found: BTreeMap<(String, String), Option<&'a str>>,
}

impl<'a> CoveredNames<'a> {
    pub(crate) fn new(owners: &'a Owners) -> Self {
        Self {
            owners,
            by_domain: None,
            found: BTreeMap::new(),
        }
    }

    /// Returns the first name that `host` covers as a wildcard, and on which `namespace` lacks the owner's rights.
    pub(crate) fn foreign_name(&mut self, host: &str, namespace: &str) -> Option<&'a str> {
        let domain = host.strip_prefix("*.")?;
        let owners = self.owners;
        let by_domain = self.by_domain.get_or_insert_with(|| {
            let mut by_domain: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (name, _) in owners.all() {
                if let Some((_, parent)) = name.split_once('.') {
                    by_domain.entry(parent).or_default().push(name);
                }
            }
            by_domain
        });
        let found = self.found.entry((domain.to_owned(), namespace.to_owned()));
        *found.or_insert_with(|| {
            let names = by_domain.get(domain).into_iter().flatten().copied();
            names
                .filter(|name| owners.access(name, namespace) != Access::Owner)
                .min()
        })
    }
}

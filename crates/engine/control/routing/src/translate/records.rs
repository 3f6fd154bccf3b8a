//! The owners of host names that are kept from one plan, and one leader, to the next.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of one namespace must fit into a ConfigMap. Further ones have no owner.
pub(crate) const NAMES_BYTES_MAX: usize = 900 * 1024;
/// Further lists are not stored.
const SHARES_BYTES_MAX: usize = 100 * 1024;
/// Follows a wildcard that holds no names below it.
const OPEN: &str = " open";
/// Follows the name of a login server that nobody has served yet.
const RESERVED: &str = " reserved";

/// The owner of one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub namespace: Arc<str>,
    /// True for a wildcard that holds no names below it.
    pub is_open: bool,
    /// True if the namespace only has a login that uses the name.
    pub is_reserved: bool,
    /// The namespaces that the owner shares it with, as its objects last said.
    pub share: Option<Arc<str>>,
}

/// By host name.
pub(crate) type Records = BTreeMap<Arc<str>, Record>;

impl Record {
    pub(crate) fn new(namespace: &Arc<str>) -> Self {
        Self {
            namespace: Arc::clone(namespace),
            is_open: false,
            is_reserved: false,
            share: None,
        }
    }

    fn suffix(&self) -> &'static str {
        match (self.is_open, self.is_reserved) {
            (true, _) => OPEN,
            (_, true) => RESERVED,
            _ => "",
        }
    }

    /// Returns the size of its line in [`Stored::hosts`].
    pub(crate) fn bytes(&self, host: &str) -> usize {
        host.len() + self.suffix().len() + 1
    }
}

/// The stored form of one namespace's records.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// One name a line.
    pub hosts: String,
    /// A name, a space and its list on each line.
    pub shares: String,
}

impl Stored {
    pub(crate) fn add(&mut self, host: &str, record: &Record) {
        self.hosts.extend([host, record.suffix(), "\n"]);
        if let Some(list) = &record.share
            && self.shares.len() + host.len() + list.len() < SHARES_BYTES_MAX
        {
            self.shares.extend([host, " ", list, "\n"]);
        }
    }

    pub(crate) fn records(&self, namespace: &str) -> Records {
        let owner = Record::new(&namespace.into());
        let shares = BTreeMap::from_iter(self.shares.lines().filter_map(|line| line.split_once(' ')));
        let record = |line: &str| {
            let host = line.split(' ').next().unwrap_or_default();
            let record = Record {
                is_open: line.ends_with(OPEN),
                is_reserved: line.ends_with(RESERVED),
                share: shares.get(host).map(|list| Arc::from(*list)),
                ..owner.clone()
            };
            (Arc::from(host), record)
        };
        let lines = self.hosts.lines().map(str::trim);
        lines.filter(|line| !line.is_empty()).map(record).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_survive_their_stored_form(
            names in prop::collection::btree_map(r"(\*\.)?[a-z]{1,4}\.example", 0..3_u8, 0..6),
            share in prop::option::of("[a-z*,]{0,9}"),
        ) {
            let mut stored = Stored::default();
            let mut records = Records::new();
            for (host, state) in names {
                let record = Record {
                    namespace: "a".into(),
                    is_open: state == 1,
                    is_reserved: state == 2,
                    share: share.as_deref().map(Arc::from),
                };
                stored.add(&host, &record);
                records.insert(host.into(), record);
            }
            prop_assert_eq!(stored.records("a"), records);
        }
    }
}

//! The conditions under which Services share an address.

use std::collections::{BTreeMap, BTreeSet};

/// A Service's offer to share its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sharing {
    pub key: String,
    pub namespace: String,
    /// The other namespaces that it shares with, or `*`.
    pub guests: BTreeSet<String>,
    /// Its ports with their protocols.
    pub ports: BTreeSet<(i32, String)>,
    /// With `externalTrafficPolicy: Local`, its selector. One holder must have endpoints of all Services.
    pub local_selector: Option<BTreeMap<String, String>>,
}

/// The reason that two Services cannot share an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("without the same sharing key: set engenho.io/allow-shared-ip to one value on both")]
    Key,
    #[error("of another namespace: list each other's namespace in engenho.io/share-ip-with")]
    Namespace,
    #[error("that also has port {0}/{1}")]
    Port(i32, String),
    #[error("that may need another node: use externalTrafficPolicy Cluster on both, or Local with the same selector")]
    Backends,
}

impl Sharing {
    /// A key is no secret, so it alone must not let a namespace answer on another's address.
    fn admits(&self, other: &Self) -> bool {
        self.namespace == other.namespace || self.guests.contains(&other.namespace) || self.guests.contains("*")
    }

    pub(crate) fn check(&self, other: Option<&Self>) -> Result<(), Obstacle> {
        let other = other.filter(|other| other.key == self.key).ok_or(Obstacle::Key)?;
        if !self.admits(other) || !other.admits(self) {
            return Err(Obstacle::Namespace);
        }
        if let Some((port, protocol)) = self.ports.intersection(&other.ports).next() {
            return Err(Obstacle::Port(*port, protocol.clone()));
        }
        if self.local_selector != other.local_selector {
            return Err(Obstacle::Backends);
        }
        Ok(())
    }
}

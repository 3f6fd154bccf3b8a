//! The parts of an object's storage key.

use std::fmt;

use engenho_apimachinery::storage_key;

/// The namespaces that every cluster has.
pub(crate) const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];

/// A key of the form `/registry/GROUP/PLURAL/[NAMESPACE/]NAME`, where the core group is `core`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Id<'a> {
    pub group: &'a str,
    pub plural: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Id<'a> {
    pub(crate) fn of(key: &'a str) -> Self {
        let mut parts = key.strip_prefix(storage_key::ROOT).unwrap_or(key).splitn(3, '/');
        let [group, plural, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Self {
            group,
            plural,
            namespace,
            name,
        }
    }

    /// Returns whether the object is of this resource of the core group.
    pub(crate) fn is_core(&self, plural: &str) -> bool {
        self.group == "core" && self.plural == plural
    }

    /// Returns the resource's name as kubectl writes it.
    pub(crate) fn resource(&self) -> String {
        match self.group {
            "core" => self.plural.to_owned(),
            group => format!("{}.{group}", self.plural),
        }
    }
}

impl fmt::Display for Id<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.resource(), self.namespace, self.name)
    }
}

/// Returns the key of a Service that is given as `NAMESPACE/NAME`.
pub(crate) fn service_key(service: &str) -> String {
    [storage_key::SERVICES, service].concat()
}

/// Splits an `apiVersion` into its group and version.
pub(crate) fn group_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

//! The ownership and deletion state of a stored object.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::de::IgnoredAny;

/// Finalizer that orphans an object's dependents before the object is removed.
pub(super) const ORPHAN: &str = "orphan";
/// Finalizer that deletes an object's blocking dependents before the object is removed.
pub(super) const FOREGROUND: &str = "foregroundDeletion";

/// The fields of `ObjectMeta` that garbage collection depends on.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Meta {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    pub owner_references: Vec<OwnerReference>,
    pub finalizers: Vec<String>,
    pub deletion_timestamp: Option<String>,
}

impl Meta {
    /// Decodes only the metadata of a stored value. Some values are not API objects, and have none.
    pub fn read(object: &[u8]) -> Result<Self, serde_json::Error> {
        let meta = engenho_typed::metadata(object).or_else(|error| {
            let fields: BTreeMap<String, IgnoredAny> = serde_json::from_slice(object)?;
            if fields.contains_key("metadata") {
                Err(error)
            } else {
                Ok(Default::default())
            }
        })?;
        let mut finalizers = meta.finalizers.unwrap_or_default();
        // Earlier releases stored null items of lists.
        finalizers.retain(|finalizer| !finalizer.is_empty());
        Ok(Self {
            name: meta.name.unwrap_or_default(),
            namespace: meta.namespace.unwrap_or_default(),
            uid: meta.uid.unwrap_or_default(),
            resource_version: meta.resource_version.unwrap_or_default(),
            owner_references: meta.owner_references.unwrap_or_default(),
            finalizers,
            deletion_timestamp: meta.deletion_timestamp.map(|at| at.0.to_string()),
        })
    }

    /// Returns whether the object has a deletion timestamp.
    pub fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    /// Returns whether the object has this finalizer.
    pub fn has(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|have| have == finalizer)
    }

    /// Returns whether the object is in foreground deletion, waiting for its dependents.
    pub fn is_waiting(&self) -> bool {
        self.is_terminating() && self.has(FOREGROUND)
    }

    /// Returns whether the object is terminating and its dependents must be orphaned.
    pub fn is_orphaning(&self) -> bool {
        self.is_terminating() && self.has(ORPHAN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metadata_is_read() {
        let stored = br#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a","uid":"u","resourceVersion":"7",
            "finalizers":null,"ownerReferences":[{"apiVersion":"v1","kind":"Node","name":"n","uid":"o"}]},"spec":{broken"#;
        let meta = Meta::read(stored).expect("metadata are whole");
        assert_eq!((meta.name.as_str(), meta.resource_version.as_str()), ("a", "7"));
        assert_eq!(meta.owner_references[0].uid, "o");
        assert!(!meta.is_terminating() && meta.finalizers.is_empty());
        assert_eq!(Meta::read(br#"{"kind":"X"}"#).expect("none"), Meta::default());
        assert!(Meta::read(b"{").is_err());
    }
}

//! Partial decoding of a stored object's metadata for the garbage collector.
//!
//! This runs for every write in the cluster, so it skips the labels and annotations that `engenho_client::typed::metadata` decodes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::{Deserialize, Deserializer};

/// Finalizer that orphans an object's dependents before the object is removed.
pub(super) const ORPHAN: &str = "orphan";
/// Finalizer that deletes an object's blocking dependents before the object is removed.
pub(super) const FOREGROUND: &str = "foregroundDeletion";
/// The bytes that precede the metadata in a stored object.
const BEFORE: &[u8] = br#""metadata":"#;
/// Search limit. Only `kind` and `apiVersion` come before the metadata, and both are short.
const BEFORE_BYTES_MAX: usize = 1024;

/// Metadata of any object.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Meta {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    #[serde(deserialize_with = "or_default")]
    pub namespace: String,
    #[serde(deserialize_with = "or_default")]
    pub uid: String,
    #[serde(deserialize_with = "or_default")]
    pub resource_version: String,
    #[serde(deserialize_with = "or_default")]
    pub owner_references: Vec<OwnerReference>,
    #[serde(deserialize_with = "without_nulls")]
    pub finalizers: Vec<String>,
    pub deletion_timestamp: Option<String>,
}

fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(from)?.unwrap_or_default())
}

/// Earlier releases stored null items of lists.
fn without_nulls<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let items: Vec<Option<String>> = or_default(from)?;
    Ok(items.into_iter().flatten().collect())
}

impl Meta {
    /// Decodes the metadata of a stored object, which begins with `kind`, `apiVersion` and `metadata`.
    pub(crate) fn read(object: &[u8]) -> Result<Self, serde_json::Error> {
        let object = &*engenho_client::typed::without_managed_fields(object);
        let head = &object[..object.len().min(BEFORE_BYTES_MAX)];
        if let Some(at) = head.windows(BEFORE.len()).position(|part| part == BEFORE) {
            return Self::deserialize(&mut serde_json::Deserializer::from_slice(&object[at + BEFORE.len()..]));
        }
        #[derive(Deserialize)]
        struct Headed {
            #[serde(default)]
            metadata: Meta,
        }
        serde_json::from_slice::<Headed>(object).map(|headed| headed.metadata)
    }

    /// Returns whether the object has a deletion timestamp.
    pub(crate) fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    /// Returns whether the object has this finalizer.
    pub(crate) fn has(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|have| have == finalizer)
    }

    /// Returns whether the object is in foreground deletion, waiting for its dependents.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_terminating() && self.has(FOREGROUND)
    }

    /// Returns whether the object is terminating and its dependents must be orphaned.
    pub(crate) fn is_orphaning(&self) -> bool {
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

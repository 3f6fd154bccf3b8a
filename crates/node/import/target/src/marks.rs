//! Marks: one key for each object that the source has sent, until the finish. The objects themselves are not labelled.

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::storage::Stored;
use engenho_apiserver::{Status, object};
use engenho_catalog::Resource;
use engenho_store::{KeyRange, Op, RangeRequest};
use serde::{Deserialize, Serialize};

pub(crate) const PREFIX: &str = storage_key::IMPORT_MARKS;
/// The size of a typical mark with its key, plus that of the object's key.
pub(crate) const OVERHEAD_BYTES: u64 = 300;
/// Number of marks in one read.
const PAGE: usize = 1_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mark {
    /// The latest pass that sent the object.
    pub pass: u64,
    /// The hash of the object as it was sent; empty if no version of it was stored.
    pub digest: String,
    /// True if that pass could not store it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rejected: bool,
    /// True if it names an owner or a claim.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dependent: bool,
    /// A Pod's `nodeName`, which is withheld so that no kubelet starts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The revision at which the mark was read; zero if there was none.
    #[serde(skip)]
    pub revision: u64,
}

/// Returns the key of the mark of the object at `key`.
pub(crate) fn key_of(key: &str) -> String {
    format!("{PREFIX}{}", key.strip_prefix(storage_key::ROOT).unwrap_or(key))
}

impl Mark {
    /// Reads the mark of the object at `key`, or returns an empty one.
    pub(crate) fn read(server: &Loopback, key: &str) -> Result<Self, Status> {
        let stored = server.storage().get(&key_of(key))?;
        stored.map_or_else(|| Ok(Self::default()), |stored| Self::decode(&stored))
    }

    /// Returns the next marks after the object key `after`, each with its object's key.
    pub(crate) fn page(server: &Loopback, after: &str) -> Result<Vec<(String, Self)>, Status> {
        let (storage, mut range) = (server.storage(), KeyRange::prefix(PREFIX));
        range.start = format!("{}\0", key_of(after)).into();
        let read = storage.client().store.range_page(&RangeRequest::new(range).limit(PAGE));
        let mut page = Vec::new();
        for kv in read.map_err(Status::internal)?.kvs {
            let key = storage_key::below_root(&String::from_utf8_lossy(&kv.key[PREFIX.len()..]));
            page.push((key, Self::decode(&storage.open(&kv)?)?));
        }
        Ok(page)
    }

    fn decode(stored: &Stored) -> Result<Self, Status> {
        Ok(Self {
            revision: stored.revision,
            ..serde_json::from_slice(&stored.bytes).map_err(Status::internal)?
        })
    }

    /// Returns whether the import has stored the object.
    pub(crate) fn is_stored(&self) -> bool {
        !self.digest.is_empty()
    }

    /// Returns the write of this mark. That of a Secret is encrypted, because its digest would confirm a guessed value.
    pub(crate) fn put(&self, server: &Loopback, resource: Option<&Resource>, key: &str) -> Result<Op, Status> {
        let (storage, mark) = (server.storage(), serde_json::to_value(self).map_err(Status::internal)?);
        match resource.filter(|resource| storage.is_encrypted(resource)) {
            Some(resource) => storage.put(resource, &key_of(key), &object::encode(&mark, "Mark", "v1")),
            None => Ok(Op::put(key_of(key), mark.to_string())),
        }
    }
}

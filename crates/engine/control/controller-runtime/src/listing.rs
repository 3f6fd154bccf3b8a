//! Reads of stored objects that have no informer, which skip the objects that cannot be decoded.

use engenho_apimachinery::storage_key;
use engenho_store::KeyValue;
use serde_json::Value;

use crate::{Client, ControlError, Key, Kind, TypedClient};

/// The objects under a storage key prefix. Those in `unreadable` exist too, and must not be taken for absent.
#[derive(Debug)]
pub struct Listing<T> {
    /// The objects that were decoded, sorted by storage key.
    pub objects: Vec<T>,
    /// Keys of the other objects.
    pub unreadable: Vec<Key>,
    /// The error of each of those, for [`ControlError::partial`].
    pub errors: Vec<ControlError>,
}

impl Client {
    /// Lists the objects under a storage key prefix from the local replica. Decodes only the entries for which `filter`
    /// returns `true`.
    pub fn listing(
        &self,
        prefix: &str,
        mut filter: impl FnMut(&KeyValue) -> bool,
    ) -> Result<Listing<Value>, ControlError> {
        self.listing_of(prefix, &mut filter, |json| serde_json::from_slice(json))
    }

    fn listing_of<T>(
        &self,
        prefix: &str,
        filter: &mut dyn FnMut(&KeyValue) -> bool,
        decode: fn(&[u8]) -> serde_json::Result<T>,
    ) -> Result<Listing<T>, ControlError> {
        let read = self.api().storage().list(prefix);
        let read = read.map_err(|source| ControlError::Storage {
            what: "list stored objects",
            source,
        })?;
        let mut listing = Listing {
            objects: Vec::new(),
            unreadable: Vec::new(),
            errors: Vec::new(),
        };
        for kv in read.kvs.iter().filter(|kv| filter(kv)) {
            match self.open(kv, decode) {
                Ok(object) => listing.objects.push(object),
                Err(error) => {
                    listing.unreadable.push(key_of(&kv.key));
                    listing.errors.push(error);
                }
            }
        }
        Ok(listing)
    }

    /// Lists the objects under a storage key prefix from the local replica. Fails if one cannot be decoded, unlike
    /// [`listing`](Self::listing).
    pub fn stored(&self, prefix: &str) -> Result<Vec<Value>, ControlError> {
        self.stored_where(prefix, |_| true)
    }

    /// Like [`stored`](Self::stored), but decodes only the entries for which `filter` returns `true`.
    pub fn stored_where(
        &self,
        prefix: &str,
        filter: impl FnMut(&KeyValue) -> bool,
    ) -> Result<Vec<Value>, ControlError> {
        let Listing { objects, errors, .. } = self.listing(prefix, filter)?;
        errors.into_iter().next().map_or(Ok(objects), Err)
    }

    /// Reads the object with this storage key from the local replica, with its modification revision.
    pub fn stored_at(&self, key: &[u8]) -> Result<Option<(u64, Value)>, ControlError> {
        let Some(kv) = self.api().storage().client().store.get(key) else {
            return Ok(None);
        };
        let object = self.open(&kv, |json| serde_json::from_slice(json))?;
        Ok(Some((kv.mod_revision, object)))
    }

    /// Returns the modification revision of a storage key on the local replica.
    pub fn revision_of(&self, key: &str) -> Option<u64> {
        self.api().storage().revision_of(key)
    }

    fn open<T>(&self, kv: &KeyValue, decode: fn(&[u8]) -> serde_json::Result<T>) -> Result<T, ControlError> {
        let stored = self.api().storage().open(kv).map_err(|source| ControlError::Storage {
            what: "decrypt or read a stored object",
            source,
        })?;
        decode(&stored.bytes).map_err(|source| ControlError::Unreadable {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            source,
        })
    }
}

impl TypedClient {
    /// Lists the objects of a kind from the local replica, bypassing the API and the cache.
    pub fn listing<T: Kind>(&self) -> Result<Listing<T>, ControlError> {
        let prefix = storage_key::resource(T::GROUP, T::URL_PATH_SEGMENT);
        self.client().listing_of(&prefix, &mut |_| true, T::from_json)
    }

    /// Reads an object from the local replica, bypassing the API and the cache.
    pub fn stored<T: Kind>(&self, key: &Key) -> Result<Option<T>, ControlError> {
        let namespace = Some(&*key.namespace).filter(|namespace| !namespace.is_empty());
        let key = storage_key::object(T::GROUP, T::URL_PATH_SEGMENT, namespace, &key.name);
        let found = self.client().api().storage().client().store.get(key.as_bytes());
        found.map(|kv| self.client().open(&kv, T::from_json)).transpose()
    }
}

fn key_of(stored: &[u8]) -> Key {
    let stored = String::from_utf8_lossy(stored);
    match storage_key::parse(&stored) {
        Some(parts) => Key::new(parts.namespace.unwrap_or_default(), parts.name),
        None => Key::new("", &stored),
    }
}

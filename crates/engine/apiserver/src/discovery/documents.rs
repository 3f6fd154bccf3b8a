//! Cache of rendered OpenAPI v2 and v3 documents. They are large, and kubectl requests them often.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::Deref;

use bytes::Bytes;
use engenho_catalog::schema::Descriptions;
use engenho_catalog::{Catalog, openapi};
use parking_lot::Mutex;
use serde_json::Value;

const V2: &str = "/openapi/v2";
/// Suffix of the cache key of a protobuf document. No path contains a space.
const PROTOBUF: &str = " protobuf";

/// A rendered document and its hash.
#[derive(Debug, Clone)]
pub(crate) struct Document {
    /// The encoded document.
    pub bytes: Bytes,
    /// Hash, used as the ETag.
    pub hash: String,
}

/// The rendered documents of one catalog.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    cache: Mutex<Cache>,
}

#[derive(Debug, Clone, Default)]
struct Cache {
    rendered: BTreeMap<String, Document>,
    /// Hashes by path, also of documents that are only listed in the index.
    hashes: BTreeMap<String, String>,
    index: Option<Document>,
}

impl Documents {
    /// Returns a copy of the cache without the documents that depend on a changed path.
    pub(crate) fn without(&self, changed: impl Fn(&str) -> bool) -> Self {
        let mut cache = self.cache.lock().clone();
        cache.rendered.retain(|key, _| {
            let path = key.strip_suffix(PROTOBUF).unwrap_or(key);
            path != V2 && !changed(path)
        });
        cache.hashes.retain(|path, _| !changed(path));
        cache.index = None;
        Self {
            cache: Mutex::new(cache),
        }
    }

    /// Returns the OpenAPI v3 index.
    pub(crate) fn index(&self, catalog: &Catalog) -> Document {
        if let Some(index) = &self.cache.lock().index {
            return index.clone();
        }
        let descriptions = LazyCell::new(engenho_descriptions::all);
        let listed: Vec<(String, String)> = openapi::paths(catalog)
            .into_iter()
            .filter_map(|path| {
                let hash = self.hash(catalog, &path, &descriptions)?;
                Some((path, hash))
            })
            .collect();
        let index = document(openapi::index(listed.into_iter()));
        self.cache.lock().index = Some(index.clone());
        index
    }

    fn hash(&self, catalog: &Catalog, path: &str, descriptions: &impl Deref<Target = Descriptions>) -> Option<String> {
        if let Some(hash) = self.cache.lock().hashes.get(path) {
            return Some(hash.clone());
        }
        let hash = openapi::hash(&openapi::document(catalog, path, descriptions)?);
        self.cache.lock().hashes.insert(path.to_owned(), hash.clone());
        Some(hash)
    }

    /// Returns the OpenAPI v3 document of a path.
    pub(crate) fn v3(&self, catalog: &Catalog, path: &str) -> Option<Document> {
        self.cached(path, || openapi::document(catalog, path, &engenho_descriptions::all()))
    }

    /// Returns the OpenAPI v2 document.
    pub(crate) fn v2(&self, catalog: &Catalog) -> Option<Document> {
        self.cached(V2, || Some(openapi::swagger(catalog, &engenho_descriptions::all())))
    }

    /// Returns the OpenAPI v2 document in protobuf.
    pub(crate) fn v2_protobuf(&self, catalog: &Catalog) -> Option<Document> {
        self.encoded(V2, || self.v2(catalog), engenho_protobuf::openapi_v2)
    }

    /// Returns the OpenAPI v3 document of a path in protobuf.
    pub(crate) fn v3_protobuf(&self, catalog: &Catalog, path: &str) -> Option<Document> {
        self.encoded(path, || self.v3(catalog, path), engenho_protobuf::openapi_v3)
    }

    /// Returns the protobuf encoding of a document. It has the same hash as the JSON encoding.
    fn encoded(
        &self,
        path: &str,
        json: impl FnOnce() -> Option<Document>,
        encode: fn(&Value) -> Vec<u8>,
    ) -> Option<Document> {
        let key = format!("{path}{PROTOBUF}");
        if let Some(have) = self.cache.lock().rendered.get(&key) {
            return Some(have.clone());
        }
        let json = json()?;
        let rendered = Document {
            bytes: encode(&serde_json::from_slice(&json.bytes).ok()?).into(),
            hash: json.hash,
        };
        self.cache.lock().rendered.insert(key, rendered.clone());
        Some(rendered)
    }

    fn cached(&self, key: &str, render: impl FnOnce() -> Option<Bytes>) -> Option<Document> {
        if let Some(have) = self.cache.lock().rendered.get(key) {
            return Some(have.clone());
        }
        let rendered = document(render()?);
        let mut cache = self.cache.lock();
        cache.hashes.insert(key.to_owned(), rendered.hash.clone());
        cache.rendered.insert(key.to_owned(), rendered.clone());
        Some(rendered)
    }
}

fn document(bytes: Bytes) -> Document {
    Document {
        hash: openapi::hash(&bytes),
        bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    #[test]
    fn unchanged_documents_stay_cached() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let documents = Documents::default();
        let first = documents.v3(catalog, "apis/apps/v1").expect("a document");
        let index = documents.index(catalog);
        assert!(String::from_utf8_lossy(&index.bytes).contains(&first.hash));
        let (json, protobuf) = (documents.v2(catalog), documents.v2_protobuf(catalog));
        assert_eq!(json.map(|d| d.hash), protobuf.map(|d| d.hash));
        let packed = documents.v3_protobuf(catalog, "apis/batch/v1").expect("a document");
        assert_eq!(packed.bytes[..7], *b"\x0a\x053.0.0");
        let next = documents.without(|path| path == "apis/batch/v1");
        let cache = next.cache.lock();
        assert!(cache.index.is_none() && cache.rendered.contains_key("apis/apps/v1"));
        assert!(
            !cache
                .rendered
                .keys()
                .any(|key| key.starts_with(V2) || key.starts_with("apis/batch"))
        );
        assert!(!cache.hashes.contains_key("apis/batch/v1") && cache.hashes.contains_key("version"));
    }
}

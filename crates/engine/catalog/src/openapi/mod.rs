//! OpenAPI v2 and v3 documents, rendered from the catalog.
//!
//! OpenAPI v3 has an index and one document per path (`api/v1`, `apis/apps/v1`, …); v2 is a single document. Schemas
//! are upstream's, with the descriptions that the caller supplies; paths are derived from the resources. Nothing is
//! cached here: documents are rarely requested and clients cache them by hash, so callers keep compressed copies or
//! none.

mod document;
mod names;
mod operation;
mod paths;
#[cfg(test)]
mod tests;
mod v2;
mod v3;

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::schema::Descriptions;

pub use names::{API_VERSION, KIND};
pub use v2::swagger;

/// Returns the sorted paths of all OpenAPI v3 documents: `api/v1`, `apis/apps/v1`, `version`, …
pub fn paths(catalog: &Catalog) -> Vec<String> {
    document::paths(catalog)
}

/// Renders the OpenAPI v3 document of a path such as `apis/apps/v1`. Returns `None` if the path is not served.
pub fn document(catalog: &Catalog, path: &str, descriptions: &Descriptions) -> Option<Bytes> {
    document::items(catalog, path).map(|items| v3::render(catalog, path, &items, descriptions))
}

/// Returns a document's hash, used in the index and as its ETag.
pub fn hash(document: &[u8]) -> String {
    blake3::hash(document).to_hex().to_ascii_uppercase()
}

/// Renders the OpenAPI v3 index (`/openapi/v3`) from pairs of path and hash.
pub fn index(documents: impl Iterator<Item = (String, String)>) -> Bytes {
    v3::index(documents)
}

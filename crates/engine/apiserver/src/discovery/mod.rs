//! The served API surface: the catalog with its custom resources, aggregated APIs, and OpenAPI documents.

pub(crate) mod aggregated;
pub(crate) mod bundled;
pub(crate) mod custom;
pub(crate) mod documents;

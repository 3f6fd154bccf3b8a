//! CustomResourceDefinitions (CRDs, `apiextensions.k8s.io/v1`) and custom resources, as pure functions over JSON.
//!
//! A CRD is compiled once ([`Definition::compile`]) and then used for each request:
//!
//! | task | entry point | upstream |
//! |---|---|---|
//! | accepted names, conditions, deletion | [`conditions`] | naming, establishing and finalizing controllers |
//! | discovery | [`Definition::resources`] | discovery controller |
//! | decoding: pruning, metadata, defaulting | [`Version::decode`], [`Definition::read`] | schema coercing decoder |
//! | validation of custom resources | [`instance`] | custom resource strategy |
//! | conversion webhooks (ConversionReview) | [`conversion`] | webhook converter |
//! | scale subresource | [`scale`] | `ScaleREST` |
//! | Table columns | [`table`] | table convertor |
//! | OpenAPI publishing | [`publish`] | OpenAPI builder |
//!
//! CEL validation rules are compiled on first use and evaluated by [`engenho_validation::rules`].

pub mod conditions;
pub mod conversion;
mod definition;
mod go;
pub mod instance;
pub mod jsonpath;
pub mod publish;
pub mod scale;
pub mod schema;
pub mod table;

#[cfg(test)]
mod properties;

pub use definition::{CompileError, Definition, Names, Version};
pub use schema::Schema;

/// Finalizer that blocks the deletion of a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

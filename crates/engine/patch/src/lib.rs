//! JSON patch, merge patch, strategic merge patch and server-side apply; managedFields; defaulting and pruning by
//! schema.
//!
//! All functions are pure and work on [`serde_json::Value`]: no clock, no I/O, no randomness. The caller passes times
//! as RFC 3339 strings.
//!
//! | module | main entry | follows |
//! |---|---|---|
//! | [`json_patch`] | `parse(&[u8]) -> Result<JsonPatch, PatchError>`, `JsonPatch::apply(&self, Value) -> Result<Value, PatchError>` | RFC 6902, as evanphx/json-patch v4 |
//! | [`merge_patch`] | `parse(&[u8]) -> Result<Decoded, PatchError>`, `apply(Value, &Value) -> Value` | RFC 7386 |
//! | [`strategic`] | `parse(&[u8])`, `apply(Value, Value, &S) -> Result<Value, PatchError>` | Kubernetes strategic merge patch |
//! | [`managed`] | `FieldManager::{apply, update}`, `FieldSet`, `ignore_timestamps` | server-side apply |
//! | [`defaults`] | `apply(&mut Value, &S)`, `zero_object(&S) -> Value` | OpenAPI `default` |
//! | [`round_trip`] | `decoded(&mut Value, &S)`, `encoded(&mut Value, &S)`, `stored(&mut Value, &S)`, `normalized(&mut Value, &S)` | the API's Go structs |
//! | [`scalar`] | `Codec::of(&S)`, `Codec::normalize(&mut Value)` | Go's `[]byte`, `Quantity`, `Time`, `IntOrString` |
//! | [`prune`] | `unknown_fields(&Value, &S) -> Vec<String>`, `prune(&mut Value, &S) -> Vec<String>` | fieldValidation |
//! | [`typecheck`] | `check(&Value, &S) -> Result<(), Mismatch>` | decode errors |
//! | [`decode`] | `json`, `json_typed(&[u8], &S)`, `json_untyped` `-> Result<Decoded, DecodeError>` | RFC 8259, strict |
//! | [`encode`] | `value(&mut Vec<u8>, &Value)` | serde_json's compact form |
//! | [`meta`] | `name`, `set_resource_version`, ... | ObjectMeta |
//!
//! Schemas of both built-in kinds and CRDs are accessed through [`schema::SchemaNode`].

pub mod converter;
pub mod decode;
pub mod defaults;
pub mod encode;
pub mod error;
mod go_text;
pub mod json_patch;
pub mod managed;
pub mod merge_patch;
pub mod meta;
pub mod prune;
pub mod round_trip;
pub mod scalar;
pub mod schema;
pub mod strategic;
#[cfg(test)]
mod testing;
pub mod typecheck;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use decode::{DecodeError, Decoded};
pub use error::{Obstacle, PatchError};
pub use managed::{Applied, ApplyError, FieldManager, FieldSet};
pub use schema::{IndexedSchema, SchemaNode};

//! Tolerant decoding of stored objects into the structs of k8s-openapi.
//!
//! k8s-openapi is stricter than Go's decoder, which defines what the API accepts: it rejects a condition without
//! `lastTransitionTime`, null list items, base64 with line breaks and the last day of the year 9999. All typed clients
//! therefore decode through this module, with [`Kind`], which compiles each kind's codec once.
//!
//! | stored | decoded as |
//! |---|---|
//! | bytes, a quantity or a time in a non-canonical form | the canonical form, so that equal values compare equal |
//! | no value for a required time | Go's zero time, which the API stores as null again when it is written back |
//! | a time after `9999-12-30T22:00:00Z` | `9999-12-30T22:00:00Z` |
//! | null as a list item or map value | the zero value |
//! | a value of the wrong type | absent: the field is dropped and logged |
//!
//! An object is never dropped from a list or a watch, so no client mistakes it for deleted.

pub mod beta;
pub mod embedded;
mod kinds;
mod partial;
mod pod_codec;
mod repair;
mod scan;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use engenho_catalog::Schema;
use engenho_catalog::schema::definitions::{self, Definitions};
use engenho_features::KubernetesVersion;
use k8s_openapi::Resource;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub use kinds::{Key, Kind, controller_of, controller_reference};
pub use partial::{metadata, metadata_with_managed_fields, without_managed_fields};

/// Decodes an object of a built-in kind.
///
/// # Errors
/// Fails if the bytes are not a JSON object of that kind.
pub fn from_slice<T: Resource + DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let json = beta::as_stable::<T>(json)?;
    serde_json::from_slice(&readable(
        &json,
        struct_schemas().by_kind(T::GROUP, T::VERSION, T::KIND),
    ))
}

/// Decodes part of an object, given the name of its definition, such as `io.k8s.api.core.v1.PodTemplateSpec`.
///
/// # Errors
/// Fails if the value itself has the wrong type.
pub fn from_value<T: DeserializeOwned>(mut value: Value, definition: &str) -> serde_json::Result<T> {
    if let Some(schema) = struct_schemas().get(definition) {
        repair::repair(&mut value, schema);
    }
    // Decode from bytes, because each deserializer type compiles the struct's `Deserialize` impl again.
    serde_json::from_slice(&serde_json::to_vec(&value)?)
}

/// Returns the schemas of k8s-openapi's structs. They are those of the newest known version, whichever a cluster serves.
fn struct_schemas() -> &'static Definitions {
    const NEWEST: KubernetesVersion = KubernetesVersion::KNOWN[KubernetesVersion::KNOWN.len() - 1];
    definitions::for_version(NEWEST)
}

/// Returns JSON that the schema's k8s-openapi struct can decode. Most objects need no repair and are only scanned.
fn readable<'a>(json: &'a [u8], schema: Option<Schema<'_>>) -> Cow<'a, [u8]> {
    let repaired = schema
        .filter(|schema| !scan::is_readable(json, *schema))
        .and_then(|schema| {
            let mut value = serde_json::from_slice(json).ok()?;
            repair::repair(&mut value, schema);
            serde_json::to_vec(&value).ok()
        });
    repaired.map_or(Cow::Borrowed(json), Cow::Owned)
}

//! Descriptions of the built-in kinds and their fields, as `kubectl explain` prints them.
//!
//! The text is the Kubernetes project's. `build.rs` extracts it from `k8s-openapi`, so all Kubernetes versions share
//! the wording of the newest. A document takes only the descriptions of the fields that its own version has.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::LazyLock;

use engenho_catalog::schema::{Description, Descriptions};
use engenho_catalog::table;
use engenho_features::KubernetesVersion;
use flate2::read::DeflateDecoder;
use serde_json::Value;

/// A deflated JSON object of schemas by definition name.
const COMPRESSED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions.deflate"));

/// Returns the descriptions of all built-in kinds except lists, and of the types they contain.
///
/// The result is not cached: it takes a few milliseconds to build and a few megabytes to keep.
pub fn all() -> Descriptions {
    let mut json = Vec::new();
    DeflateDecoder::new(COMPRESSED)
        .read_to_end(&mut json)
        .expect("build.rs writes a valid deflate stream");
    let definitions: Value = serde_json::from_slice(&json).expect("build.rs writes valid JSON");
    let definitions = definitions.as_object().into_iter().flatten();
    definitions
        .map(|(name, schema)| (name.clone(), Description::of(schema)))
        .collect()
}

/// Returns the description of the field that a table column shows, given its [`table::Column::field`].
pub fn of_column(field: &str) -> &'static str {
    static BY_FIELD: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
        let all = all();
        let text = |field: &'static str| Some((field, find(&all, field)?.to_owned()));
        column_fields().filter_map(text).collect()
    });
    BY_FIELD.get(field).map_or("", String::as_str)
}

fn column_fields() -> impl Iterator<Item = &'static str> {
    KubernetesVersion::KNOWN
        .iter()
        .copied()
        .flat_map(table::fields_for_version)
}

fn find<'a>(all: &'a Descriptions, field: &str) -> Option<&'a str> {
    let (definition, property) = field.rsplit_once('.')?;
    let definition = all.get(&format!("{}{definition}", table::FIELD_PREFIX))?;
    Some(&definition.properties.get(property)?.text)
}

#[cfg(test)]
mod tests {
    use engenho_catalog::{Catalog, openapi};

    use super::*;

    #[test]
    fn every_field_of_a_kind_is_described() {
        let all = all();
        let catalogs = KubernetesVersion::KNOWN.iter().copied().map(Catalog::for_version);
        for resource in catalogs.flat_map(|catalog| catalog.resources()) {
            let name = all
                .keys()
                .find(|name| name.ends_with(&format!(".{}.{}", resource.version, resource.kind)));
            let described = name.map(|name| &all[name]);
            assert!(
                described.is_some_and(|found| !found.text.is_empty()),
                "{}",
                resource.kind
            );
        }
        let pod = &all["io.k8s.api.core.v1.PodSpec"];
        assert!(pod.properties["nodeName"].text.contains("scheduler"));
    }

    #[test]
    fn documents_describe_only_the_fields_of_their_version() {
        let all = all();
        let field = |kubernetes| {
            let document = openapi::document(Catalog::for_version(kubernetes), "apis/batch/v1", &all).unwrap();
            let document: Value = serde_json::from_slice(&document).unwrap();
            document["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"]["properties"]["schedulingGroup"].clone()
        };
        assert!(field(KubernetesVersion::V1_34).is_null());
        assert!(field(KubernetesVersion::V1_36)["description"].is_string());
    }

    #[test]
    fn fields_of_columns_exist() {
        let missing: Vec<&str> = column_fields().filter(|field| of_column(field).is_empty()).collect();
        assert!(missing.is_empty(), "{missing:?}");
        assert_eq!(of_column(""), "");
    }
}

//! One sample object of every creatable built-in kind, from the manifests of the kubectl tests.

use engenho_catalog::{Catalog, KubernetesVersion};
use serde_json::Value;

const KINDS: &str = include_str!("../../crates/node/tests/it/kinds.yaml");

/// Namespace of the namespaced objects.
pub const NAMESPACE: &str = "verbs";

/// A sample object and its API path.
#[derive(Debug, Clone)]
pub struct Manifest {
    /// The object as YAML.
    pub yaml: String,
    /// The object as JSON.
    pub object: Value,
    /// API path of the object's collection.
    pub collection: String,
}

impl Manifest {
    /// Returns the API path of the object.
    pub fn path(&self) -> String {
        let name = self.object["metadata"]["name"].as_str().unwrap_or_default();
        format!("{}/{name}", self.collection)
    }
}

/// Returns all sample objects, in a fixed order.
///
/// # Panics
/// Panics if a manifest is not valid YAML, or if its kind is not served.
pub fn manifests() -> Vec<Manifest> {
    KINDS
        .split("\n---\n")
        .skip(1)
        .filter_map(|yaml| {
            let object = engenho_yaml::decode(yaml.as_bytes()).expect("invalid manifest").value;
            let text = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
            let (api_version, kind) = (text("apiVersion"), text("kind"));
            let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
            // Bundled kinds are not in the catalog.
            if group.ends_with(".engenho.io") {
                return None;
            }
            let resource = Catalog::for_version(KubernetesVersion::DEFAULT)
                .kind(group, version, &kind)
                .expect("the manifest's kind is not served");
            let base = resource.api_path();
            let collection = if resource.namespaced {
                format!("{base}/namespaces/{NAMESPACE}/{}", resource.plural)
            } else {
                format!("{base}/{}", resource.plural)
            };
            Some(Manifest {
                yaml: yaml.to_owned(),
                object,
                collection,
            })
        })
        .collect()
}

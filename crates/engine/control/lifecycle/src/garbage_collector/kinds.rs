//! REST mapping for the garbage collector: storage keys and API paths of the served kinds.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_catalog::{Catalog, Resource, Verb};
use engenho_controller_runtime::segment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::graph::{Id, OwnerLocation, OwnerResolver};

/// Prefix of all storage keys of API objects.
pub(super) const REGISTRY: &str = storage_key::ROOT;

/// The kinds that can be garbage collected, by storage prefix.
pub(super) struct Kinds {
    catalog: Arc<Catalog>,
    by_prefix: BTreeMap<String, Arc<Resource>>,
}

impl Kinds {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Self {
        let mut by_prefix = BTreeMap::new();
        let needed = [Verb::Delete, Verb::List, Verb::Watch];
        let fits = |r: &&Arc<Resource>| r.is_stored() && needed.iter().all(|verb| r.verbs.contains(*verb));
        for resource in catalog.resources().filter(fits) {
            // The most preferred version comes first.
            by_prefix
                .entry(resource.storage_prefix())
                .or_insert_with(|| resource.clone());
        }
        Self { catalog, by_prefix }
    }

    /// Returns whether the mapping was built from this catalog.
    pub(crate) fn is_of(&self, catalog: &Arc<Catalog>) -> bool {
        Arc::ptr_eq(&self.catalog, catalog)
    }

    /// Returns the resource of a storage key.
    pub(crate) fn resource(&self, id: &Id) -> Option<&Arc<Resource>> {
        let end = id.match_indices('/').nth(1)?.0;
        self.by_prefix.get(&format!("{REGISTRY}{}", &id[..=end]))
    }

    /// Returns the API path of an object.
    pub(crate) fn path(resource: &Resource, namespace: &str, name: &str) -> String {
        let (api, plural, name) = (resource.api_path(), &resource.plural, segment(name));
        if resource.namespaced {
            format!("{api}/namespaces/{}/{plural}/{name}", segment(namespace))
        } else {
            format!("{api}/{plural}/{name}")
        }
    }

    /// Returns the resource that an owner reference names.
    pub(crate) fn owner(&self, reference: &OwnerReference) -> Option<&Arc<Resource>> {
        let (group, version) = reference
            .api_version
            .split_once('/')
            .unwrap_or(("", &reference.api_version));
        self.catalog
            .kind(group, version, &reference.kind)
            .filter(|resource| resource.is_stored())
    }
}

impl OwnerResolver for Kinds {
    fn place(&self, namespace: &str, reference: &OwnerReference) -> OwnerLocation {
        let Some(resource) = self.owner(reference) else {
            return OwnerLocation::Unserved;
        };
        if resource.namespaced && namespace.is_empty() {
            return OwnerLocation::InvalidScope;
        }
        let key = resource.storage_key(namespace, &reference.name);
        OwnerLocation::At(key.strip_prefix(REGISTRY).unwrap_or(&key).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    fn reference(api_version: &str, kind: &str) -> OwnerReference {
        OwnerReference {
            api_version: api_version.into(),
            kind: kind.into(),
            name: "a".into(),
            ..OwnerReference::default()
        }
    }

    #[test]
    fn owner_references_resolve_to_storage_keys() {
        let kinds = Kinds::new(Arc::new(Catalog::for_version(KubernetesVersion::V1_34).clone()));
        let at = |id: &str| OwnerLocation::At(id.into());
        let cases = [
            ("apps/v1", "ReplicaSet", "ns", at("apps/replicasets/ns/a")),
            ("v1", "Node", "ns", at("core/nodes/a")),
            ("v1", "Node", "", at("core/nodes/a")),
            ("v1", "Pod", "", OwnerLocation::InvalidScope),
            ("apps/v9", "ReplicaSet", "ns", OwnerLocation::Unserved),
            ("x.test/v1", "Thing", "ns", OwnerLocation::Unserved),
        ];
        for (api_version, kind, namespace, wanted) in cases {
            assert_eq!(kinds.place(namespace, &reference(api_version, kind)), wanted, "{kind}");
        }
        let pods = kinds.resource(&"core/pods/ns/a".into()).expect("served");
        assert_eq!(Kinds::path(pods, "ns", "a"), "/api/v1/namespaces/ns/pods/a");
        let scalers = kinds
            .resource(&"autoscaling/horizontalpodautoscalers/ns/a".into())
            .expect("served");
        assert_eq!(&*scalers.version, "v2");
        assert!(kinds.resource(&"x.test/things/ns/a".into()).is_none());
    }
}

//! Bootstrap objects of a new cluster: RBAC policy, APF configuration, PriorityClasses and system namespaces.

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::embedded::{PerVersion, slot};

static TABLES: PerVersion<&str> = crate::include_tables!("../data", "boot.txt");

/// Parses and returns all bootstrap objects: namespaces first, then sorted by kind, namespace and name.
///
/// They lack the fields that the server sets on creation (uid, resourceVersion, creationTimestamp, managedFields, and
/// lastTransitionTime of conditions). Objects that depend on configuration, such as the `kubernetes` Service, are not
/// included.
pub fn objects_for_version(kubernetes: KubernetesVersion) -> impl Iterator<Item = Value> {
    // The table is embedded, and a test checks that every line parses.
    lines(kubernetes).filter_map(|line| serde_json::from_str(line).ok())
}

fn lines(kubernetes: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    TABLES[slot(kubernetes)].lines().filter(|line| line.starts_with('{'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Catalog;

    #[test]
    fn every_object_parses_and_is_of_a_served_kind() {
        for &kubernetes in KubernetesVersion::KNOWN {
            assert_eq!(objects_for_version(kubernetes).count(), lines(kubernetes).count());
            for object in objects_for_version(kubernetes) {
                let version = object["apiVersion"].as_str().expect("apiVersion");
                let (group, version) = version.split_once('/').unwrap_or(("", version));
                let kind = object["kind"].as_str().expect("kind");
                assert!(
                    Catalog::for_version(kubernetes).kind(group, version, kind).is_some(),
                    "{group}/{version} {kind}"
                );
                assert!(object["metadata"]["name"].is_string());
                assert!(object["metadata"].get("uid").is_none());
            }
        }
    }
}

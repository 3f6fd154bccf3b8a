//! Bootstrap objects of a new cluster: RBAC policy, APF configuration, PriorityClasses and system namespaces.

use engenho_features::{Feature, Features, KubernetesVersion};
use serde_json::Value;

use crate::embedded::{PerVersion, slot};

static TABLES: PerVersion<&str> = crate::include_tables!("../data", "boot.txt");

/// Parses and returns the bootstrap objects of a version with its default gates: namespaces first, then sorted by kind, namespace and name.
///
/// They lack the fields that the server sets on creation (uid, resourceVersion, creationTimestamp, managedFields, and
/// lastTransitionTime of conditions). Objects that depend on configuration, such as the `kubernetes` Service, are not
/// included.
pub fn objects_for_version(kubernetes: KubernetesVersion) -> impl Iterator<Item = Value> {
    // The table is embedded, and a test checks that every line parses.
    lines(kubernetes).filter_map(|line| serde_json::from_str(line).ok())
}

/// Returns a cluster's bootstrap objects: those of its version, and the roles, rules and bindings that its gates add.
pub fn objects(features: Features) -> Vec<Value> {
    let mut objects: Vec<Value> = objects_for_version(features.version()).collect();
    for (_, added) in additions(features.version()).filter(|(gate, _)| features.enabled(*gate)) {
        let is_same = |other: &&mut Value| {
            other["kind"] == added["kind"] && other["metadata"]["name"] == added["metadata"]["name"]
        };
        match objects
            .iter_mut()
            .find(is_same)
            .and_then(|role| role["rules"].as_array_mut())
        {
            Some(rules) => rules.extend(added["rules"].as_array().into_iter().flatten().cloned()),
            None => objects.push(added),
        }
    }
    objects
}

/// Parses the lines of the form `+GATE OBJECT`.
fn additions(kubernetes: KubernetesVersion) -> impl Iterator<Item = (Feature, Value)> {
    TABLES[slot(kubernetes)].lines().filter_map(|line| {
        let (gate, object) = line.strip_prefix('+')?.split_once(' ')?;
        Some((Feature::from_name(gate)?, serde_json::from_str(object).ok()?))
    })
}

fn lines(kubernetes: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    TABLES[slot(kubernetes)].lines().filter(|line| line.starts_with('{'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Catalog;

    #[test]
    fn gates_add_the_permissions_that_they_have_once_stable() {
        let grants = |features| -> Vec<(Value, Value, usize)> {
            let rbac = objects(features)
                .into_iter()
                .filter(|object| object["kind"] != "APIService");
            let count = |object: &Value| object["rules"].as_array().map_or(0, Vec::len);
            let mut grants: Vec<_> = rbac
                .filter(|object| object["metadata"]["name"] != "system:controller:node-controller")
                .map(|object| {
                    (
                        object["kind"].clone(),
                        object["metadata"]["name"].clone(),
                        count(&object),
                    )
                })
                .collect();
            grants.sort_by_key(|(kind, name, _)| format!("{kind}{name}"));
            grants
        };
        let defaults = Features::for_version(KubernetesVersion::V1_36);
        let all = crate::gated::KINDS
            .iter()
            .fold(defaults, |features, kind| features.with(kind.gate, true));
        assert_eq!(grants(all), grants(Features::for_version(KubernetesVersion::V1_37)));
        assert!(
            objects(defaults)
                .into_iter()
                .eq(objects_for_version(KubernetesVersion::V1_36))
        );
    }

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

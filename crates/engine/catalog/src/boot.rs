//! Bootstrap objects of a new cluster: RBAC policy, APF configuration, PriorityClasses and system namespaces.

use serde_json::Value;

static TABLE: &str = include_str!("../data/boot.txt");

/// Parses and returns all bootstrap objects: namespaces first, then sorted by kind, namespace and name.
///
/// They lack the fields that the server sets on creation (uid, resourceVersion, creationTimestamp, managedFields, and
/// lastTransitionTime of conditions). Objects that depend on configuration, such as the `kubernetes` Service, are not
/// included.
pub fn objects() -> impl Iterator<Item = Value> {
    // The table is embedded, and a test checks that every line parses.
    lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// Returns the bootstrap objects of one kind, such as `("rbac.authorization.k8s.io/v1", "ClusterRole")`, without
/// parsing the others.
pub fn objects_of(api_version: &str, kind: &str) -> impl Iterator<Item = Value> {
    let head = format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","#);
    lines()
        .filter(move |line| line.starts_with(&head))
        .filter_map(|line| serde_json::from_str(line).ok())
}

fn lines() -> impl Iterator<Item = &'static str> {
    TABLE.lines().filter(|line| line.starts_with('{'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Catalog;

    #[test]
    fn every_object_parses_and_is_of_a_served_kind() {
        assert_eq!(objects().count(), lines().count());
        for object in objects() {
            let version = object["apiVersion"].as_str().expect("apiVersion");
            let (group, version) = version.split_once('/').unwrap_or(("", version));
            let kind = object["kind"].as_str().expect("kind");
            assert!(
                Catalog::builtin().kind(group, version, kind).is_some(),
                "{group}/{version} {kind}"
            );
            assert!(object["metadata"]["name"].is_string());
            assert!(object["metadata"].get("uid").is_none());
        }
    }

    #[test]
    fn objects_of_filters_by_api_version_and_kind() {
        let names = |version, kind| -> Vec<String> {
            objects_of(version, kind)
                .map(|of| of["metadata"]["name"].as_str().unwrap_or_default().to_owned())
                .collect()
        };
        assert_eq!(
            names("v1", "Namespace"),
            ["default", "kube-node-lease", "kube-public", "kube-system"]
        );
        assert!(names("rbac.authorization.k8s.io/v1", "ClusterRole").contains(&"cluster-admin".to_owned()));
        assert_eq!(names("v1", "ClusterRole").len(), 0);
    }
}

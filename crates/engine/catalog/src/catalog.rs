//! Catalog of served API resources, with lookup by group, version and resource or kind.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use engenho_features::{Features, KubernetesVersion};

use crate::resource::Resource;
use crate::schema::Schema;
use crate::schema::definitions::{self, Definitions};
use crate::{Str, gated, kinds};

/// The group that discovery lists last. Its kinds have names such as Backup, which must keep meaning those of an operator.
const LAST_GROUP: &str = "backup.engenho.io";

/// An API group with its versions, most preferred first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Empty for the core group.
    pub name: Str,
    /// Most preferred first.
    pub versions: Vec<Str>,
}

/// One version of a group and its resources in discovery order.
#[derive(Clone, Debug)]
pub struct GroupVersion {
    pub group: Str,
    pub version: Str,
    /// Sorted by plural name, as discovery lists them.
    pub resources: Vec<Arc<Resource>>,
}

/// All served API resources. Cheap to clone, because the resources are shared.
#[derive(Clone, Debug)]
pub struct Catalog {
    kubernetes: KubernetesVersion,
    /// The [`gated::selection`] of the built-in resources.
    selection: usize,
    groups: Vec<Group>,
    /// Number of leading groups that are built in.
    builtin_groups: usize,
    versions: BTreeMap<(Str, Str), GroupVersion>,
}

static BUILTIN: [OnceLock<Box<Catalog>>; gated::SELECTIONS] = [const { OnceLock::new() }; gated::SELECTIONS];

impl Catalog {
    pub(crate) fn empty(kubernetes: KubernetesVersion) -> Self {
        Self {
            kubernetes,
            selection: 0,
            groups: Vec::new(),
            builtin_groups: 0,
            versions: BTreeMap::new(),
        }
    }

    /// Returns the catalog of a Kubernetes version with its default gates, without custom resources.
    pub fn for_version(kubernetes: KubernetesVersion) -> &'static Catalog {
        Self::for_features(Features::for_version(kubernetes))
    }

    /// Returns the catalog of a cluster, without custom resources.
    pub fn for_features(features: Features) -> &'static Catalog {
        let selection = gated::selection(features);
        BUILTIN[selection].get_or_init(|| {
            let mut catalog = kinds::read(features.version());
            for kind in gated::KINDS.iter().filter(|kind| !features.enabled(kind.gate)) {
                catalog.remove(kind.group, kind.served_version(features.version()), kind.plural);
            }
            catalog.builtin_groups = catalog.groups.len();
            catalog.selection = selection;
            Box::new(catalog)
        })
    }

    /// Returns this catalog without the resources that were inserted.
    pub(crate) fn builtin(&self) -> &Catalog {
        BUILTIN[self.selection].get().map_or(self, Box::as_ref)
    }

    /// Returns the Kubernetes version of the built-in resources.
    pub fn kubernetes_version(&self) -> KubernetesVersion {
        self.kubernetes
    }

    /// Returns the built-in definitions of this catalog's Kubernetes version.
    pub fn definitions(&self) -> &'static Definitions {
        definitions::for_version(self.kubernetes)
    }

    /// Returns the groups in discovery order: the core group (named "") first, then as `/apis` lists them.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// Returns a group by name; "" is the core group.
    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Returns one version of a group.
    pub fn group_version(&self, group: &str, version: &str) -> Option<&GroupVersion> {
        // The map needs an owned key, so check the group's few versions before allocating one.
        self.group(group)?.versions.iter().find(|have| *have == version)?;
        self.versions
            .get(&(Str::Owned(group.to_owned()), Str::Owned(version.to_owned())))
    }

    /// Iterates over all resources: groups in discovery order, versions by preference, resources by plural name.
    pub fn resources(&self) -> impl Iterator<Item = &Arc<Resource>> {
        self.groups
            .iter()
            .flat_map(|group| {
                group
                    .versions
                    .iter()
                    .map(|version| (group.name.clone(), version.clone()))
            })
            .filter_map(|key| self.versions.get(&key))
            .flat_map(|version| &version.resources)
    }

    /// Looks up a resource by its plural name, such as `("apps", "v1", "deployments")`.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        let resources = &self.group_version(group, version)?.resources;
        let at = resources
            .binary_search_by(|resource| resource.plural.as_ref().cmp(plural))
            .ok()?;
        resources.get(at)
    }

    /// Looks up a resource by its kind, such as `("", "v1", "Pod")`.
    pub fn kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Resource>> {
        self.group_version(group, version)?
            .resources
            .iter()
            .find(|resource| resource.kind == kind)
    }

    /// Looks up a resource in the most preferred version of its group that serves it.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        let group = self.group(group)?;
        group
            .versions
            .iter()
            .find_map(|version| self.resource(&group.name, version, plural))
    }

    /// Returns the schema of a kind, including kinds without a resource of their own (`DeleteOptions`, `Scale`, lists).
    pub fn schema(&self, group: &str, version: &str, kind: &str) -> Option<Schema<'_>> {
        match self.kind(group, version, kind) {
            Some(resource) => resource.schema(),
            None => self.definitions().by_kind(group, version, kind),
        }
    }

    /// Adds a resource, or replaces the one of the same group, version and plural name. A new group goes after the
    /// built-in ones, by name; a new version goes where [`version_order`] puts it.
    pub fn insert(&mut self, resource: Arc<Resource>) {
        let key = (resource.group.clone(), resource.version.clone());
        match self.groups.iter_mut().find(|group| group.name == key.0) {
            None => {
                // Custom groups follow by name. Clients resolve an ambiguous short name by this order.
                let follows = |name: &str| (name == LAST_GROUP, name) > (&*key.0 == LAST_GROUP, &*key.0);
                let at = (self.builtin_groups..self.groups.len()).find(|at| follows(&self.groups[*at].name));
                let group = Group {
                    name: key.0.clone(),
                    versions: vec![key.1.clone()],
                };
                self.groups.insert(at.unwrap_or(self.groups.len()), group);
            }
            Some(group) if !group.versions.contains(&key.1) => {
                let at = group
                    .versions
                    .partition_point(|have| version_order(have, &key.1).is_le());
                group.versions.insert(at, key.1.clone());
            }
            Some(_) => {}
        }
        let version = self.versions.entry(key.clone()).or_insert_with(|| GroupVersion {
            group: key.0,
            version: key.1,
            resources: Vec::new(),
        });
        match version
            .resources
            .binary_search_by(|have| have.plural.cmp(&resource.plural))
        {
            Ok(at) => version.resources[at] = resource,
            Err(at) => version.resources.insert(at, resource),
        }
    }

    /// Removes and returns a resource. Its version and group are removed too if they become empty.
    pub fn remove(&mut self, group: &str, version: &str, plural: &str) -> Option<Arc<Resource>> {
        let key = (Str::Owned(group.to_owned()), Str::Owned(version.to_owned()));
        let held = self.versions.get_mut(&key)?;
        let at = held
            .resources
            .binary_search_by(|resource| resource.plural.as_ref().cmp(plural))
            .ok()?;
        let removed = held.resources.remove(at);
        if held.resources.is_empty() {
            self.versions.remove(&key);
            for group in self.groups.iter_mut().filter(|have| have.name == key.0) {
                group.versions.retain(|have| *have != key.1);
            }
            self.groups.retain(|group| !group.versions.is_empty());
        }
        Some(removed)
    }

    /// Appends a built-in group version. The kinds table defines their order.
    pub(crate) fn push_version(&mut self, group: Str, version: Str) {
        match self.groups.iter_mut().find(|have| have.name == group) {
            Some(have) => have.versions.push(version.clone()),
            None => self.groups.push(Group {
                name: group.clone(),
                versions: vec![version.clone()],
            }),
        }
        self.builtin_groups = self.groups.len();
        self.versions.insert(
            (group.clone(), version.clone()),
            GroupVersion {
                group,
                version,
                resources: Vec::new(),
            },
        );
    }
}

/// Compares API versions by Kubernetes' priority, most preferred first: GA before beta before alpha, larger numbers
/// first, then all other names alphabetically.
pub fn version_order(a: &str, b: &str) -> std::cmp::Ordering {
    fn rank(version: &str) -> Option<(u8, u32, u32)> {
        let rest = version.strip_prefix('v')?;
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let major: u32 = rest[..digits].parse().ok()?;
        let (stage, minor) = match &rest[digits..] {
            "" => return Some((2, major, 0)),
            tail => match (tail.strip_prefix("beta"), tail.strip_prefix("alpha")) {
                (Some(minor), _) => (1, minor),
                (_, Some(minor)) => (0, minor),
                _ => return None,
            },
        };
        Some((stage, major, minor.parse().ok()?))
    }
    match (rank(a), rank(b)) {
        (Some(a), Some(b)) => b.cmp(&a),
        (Some(_), None) => std::cmp::Ordering::Less,
        (None, Some(_)) => std::cmp::Ordering::Greater,
        (None, None) => a.cmp(b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_found_by_path_and_by_kind() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let deployments = catalog.resource("apps", "v1", "deployments").expect("served");
        assert_eq!(
            (deployments.kind.as_ref(), deployments.short_names[0].as_ref()),
            ("Deployment", "deploy")
        );
        assert!(Arc::ptr_eq(
            deployments,
            catalog.kind("apps", "v1", "Deployment").expect("served")
        ));
        assert_eq!(deployments.storage_key("ns", "a"), "/registry/apps/deployments/ns/a");
        assert_eq!(
            deployments.subresource("scale").map(|sub| sub.kind.kind.as_ref()),
            Some("Scale")
        );
        let nodes = catalog.resource("", "v1", "nodes").expect("served");
        assert_eq!(nodes.storage_key("ignored", "a"), "/registry/core/nodes/a");
        assert!(catalog.resource("apps", "v2", "deployments").is_none());
        assert!(catalog.resource("apps", "v1", "pods").is_none());
        assert_eq!(catalog.resources().count(), 66);
    }

    #[test]
    fn kinds_and_nested_fields_are_those_of_the_kubernetes_version() {
        for (catalog, is_new) in [
            (Catalog::for_version(KubernetesVersion::V1_34), false),
            (Catalog::for_version(KubernetesVersion::V1_36), true),
        ] {
            let policy = catalog.kind("admissionregistration.k8s.io", "v1", "MutatingAdmissionPolicy");
            assert_eq!(policy.is_some(), is_new);
            for (kind, parent, field) in [
                ("Deployment", "spec.template.spec", "schedulingGroup"),
                ("DeploymentList", "metadata", "shardInfo"),
            ] {
                let root = catalog.schema("apps", "v1", kind).expect("a kind");
                let parent = parent.split('.').try_fold(root, |schema, name| schema.property(name));
                assert_eq!(parent.expect("a field").property(field).is_some(), is_new, "{field}");
            }
        }
    }

    #[test]
    fn custom_groups_follow_builtin_ones_by_name() {
        let mut catalog = Catalog::for_version(KubernetesVersion::V1_34).clone();
        let builtin = catalog.groups().len();
        for group in ["test.com", LAST_GROUP, "bar.com", "m.com"] {
            let mut resource = Resource::clone(catalog.resource("", "v1", "pods").expect("served"));
            resource.group = group.into();
            catalog.insert(Arc::new(resource));
        }
        let custom: Vec<&str> = catalog.groups()[builtin..].iter().map(|group| &*group.name).collect();
        assert_eq!(custom, ["bar.com", "m.com", "test.com", LAST_GROUP]);
    }

    #[test]
    fn versions_share_their_storage() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let of = |group, version, plural| catalog.resource(group, version, plural).expect("served");
        let (old, new) = (
            "horizontalpodautoscalers",
            of("autoscaling", "v2", "horizontalpodautoscalers"),
        );
        assert_eq!(
            of("autoscaling", "v1", old).storage_group_version(),
            ("autoscaling", "v2")
        );
        assert_eq!(of("autoscaling", "v1", old).storage_prefix(), new.storage_prefix());
        assert_eq!(
            of("events.k8s.io", "v1", "events").storage_key("a", "b"),
            "/registry/core/events/a/b"
        );
        assert_eq!(
            catalog.preferred("autoscaling", old).map(|of| of.version.as_ref()),
            Some("v2")
        );
        assert!(!of("authentication.k8s.io", "v1", "tokenreviews").is_stored());
    }

    #[test]
    fn named_storage_prefixes_belong_to_served_resources() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_37);
        let served = Vec::from_iter(catalog.resources().map(|resource| resource.storage_prefix()));
        for prefix in engenho_apimachinery::storage_key::RESOURCES {
            let is_extension = prefix.contains(".engenho.io/") || prefix.contains(".cattle.io/");
            assert_eq!(served.iter().any(|known| known == prefix), !is_extension, "{prefix}");
        }
    }

    #[test]
    fn versions_are_ordered_by_maturity() {
        let mut versions = [
            "v1alpha1", "foo10", "v10", "v2", "v11beta2", "v3beta1", "foo1", "v1", "v10beta3",
        ];
        versions.sort_by(|a, b| version_order(a, b));
        assert_eq!(
            versions,
            [
                "v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v1alpha1", "foo1", "foo10"
            ]
        );
    }
}

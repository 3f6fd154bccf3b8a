//! The store's key space. An object's key is `/registry/GROUP/PLURAL/[NAMESPACE/]NAME`, where the core group is `core`.
//!
//! Keys are stored, so none of these values may change.

/// Joins literals below the root.
macro_rules! key {
    ($($part:literal),*) => { concat!("/registry/", $($part),*) };
}

/// Defines the key prefix of each resource, and the list of them all.
macro_rules! resources {
    ($($group:literal { $($name:ident = $plural:literal,)* })*) => {
        $($(
            #[doc = concat!("Key prefix of `", $plural, "` in the group `", $group, "`.")]
            pub const $name: &str = key!($group, "/", $plural, "/");
        )*)*

        /// The key prefix of every resource that has a constant here.
        pub const RESOURCES: &[&str] = &[$($($name,)*)*];
    };
}

/// Prefix of every key of the cluster's own. The etcd API's clients have the keys outside it.
pub const ROOT: &str = key!();

resources! {
    "core" {
        CONFIG_MAPS = "configmaps",
        ENDPOINTS = "endpoints",
        EVENTS = "events",
        NAMESPACES = "namespaces",
        NODES = "nodes",
        PERSISTENT_VOLUME_CLAIMS = "persistentvolumeclaims",
        PERSISTENT_VOLUMES = "persistentvolumes",
        PODS = "pods",
        RESOURCE_QUOTAS = "resourcequotas",
        SECRETS = "secrets",
        SERVICE_ACCOUNTS = "serviceaccounts",
        SERVICES = "services",
    }
    "admissionregistration.k8s.io" {
        MUTATING_WEBHOOKS = "mutatingwebhookconfigurations",
        VALIDATING_POLICIES = "validatingadmissionpolicies",
        VALIDATING_WEBHOOKS = "validatingwebhookconfigurations",
    }
    "apiextensions.k8s.io" { CRDS = "customresourcedefinitions", }
    "apiregistration.k8s.io" { API_SERVICES = "apiservices", }
    "batch" {
        CRON_JOBS = "cronjobs",
        JOBS = "jobs",
    }
    "certificates.k8s.io" {
        CLUSTER_TRUST_BUNDLES = "clustertrustbundles",
        POD_CERTIFICATE_REQUESTS = "podcertificaterequests",
    }
    "coordination.k8s.io" { LEASES = "leases", }
    "discovery.k8s.io" { ENDPOINT_SLICES = "endpointslices", }
    "networking.k8s.io" { NETWORK_POLICIES = "networkpolicies", }
    "node.k8s.io" { RUNTIME_CLASSES = "runtimeclasses", }
    "rbac.authorization.k8s.io" {
        CLUSTER_ROLE_BINDINGS = "clusterrolebindings",
        CLUSTER_ROLES = "clusterroles",
        ROLE_BINDINGS = "rolebindings",
        ROLES = "roles",
    }
    "resource.k8s.io" {
        DEVICE_CLASSES = "deviceclasses",
        RESOURCE_CLAIMS = "resourceclaims",
        RESOURCE_SLICES = "resourceslices",
    }
    "storage.k8s.io" {
        VOLUME_ATTACHMENTS = "volumeattachments",
        VOLUME_ATTRIBUTES_CLASSES = "volumeattributesclasses",
    }
    "helm.cattle.io" {
        HELM_CHART_CONFIGS = "helmchartconfigs",
        HELM_CHARTS = "helmcharts",
    }
    "cofre.engenho.io" { SECRET_SOURCES = "secretsources", }
    "revoada.engenho.io" { CHAIN_WITNESSES = "chainwitnesses", }
    "sekiban.engenho.io" { IMAGE_POLICIES = "imagepolicies", }
    "storage.engenho.io" { VOLUMES = "volumes", }
    "tameshi.engenho.io" { RECEIPTS = "receipts", }
}

/// Prefix of the webhook configurations, admission policies and their bindings.
pub const ADMISSION_GROUP: &str = key!("admissionregistration.k8s.io/");
/// Prefix of the FlowSchemas and PriorityLevelConfigurations.
pub const FLOW_CONTROL_GROUP: &str = key!("flowcontrol.apiserver.k8s.io/");
/// Prefix of the roles and their bindings.
pub const RBAC_GROUP: &str = key!("rbac.authorization.k8s.io/");
/// Prefix of the VolumeSnapshots, their contents and their classes.
pub const SNAPSHOT_GROUP: &str = key!("snapshot.storage.k8s.io/");
/// Common prefix of the MutatingAdmissionPolicies and their bindings.
pub const MUTATING_POLICIES_AND_BINDINGS: &str = key!("admissionregistration.k8s.io/mutatingadmissionpolic");
/// Common prefix of the ValidatingAdmissionPolicies and their bindings.
pub const VALIDATING_POLICIES_AND_BINDINGS: &str = key!("admissionregistration.k8s.io/validatingadmissionpolic");

/// The Namespace kube-system.
pub const KUBE_SYSTEM: &str = key!("core/namespaces/kube-system");
/// The ConfigMap with the CAs that aggregated API servers trust.
pub const EXTENSION_AUTHENTICATION: &str = key!("core/configmaps/kube-system/extension-apiserver-authentication");
/// The ConfigMap of quarantined reconciles.
pub const QUARANTINE: &str = key!("core/configmaps/kube-system/engenho-quarantine");
/// The Secret with the settings of the Helm controller.
pub const HELM_SETTINGS: &str = key!("core/secrets/kube-system/engenho-helm");
/// Prefix of the Secrets that approve the inputs of HelmCharts.
pub const HELM_APPROVALS: &str = key!("core/secrets/kube-system/helm-approval.");
/// The CRDs with which another Helm controller replaces the built-in kinds.
pub const HELM_CRDS: [&str; 2] = [
    key!("apiextensions.k8s.io/customresourcedefinitions/helmcharts.helm.cattle.io"),
    key!("apiextensions.k8s.io/customresourcedefinitions/helmchartconfigs.helm.cattle.io"),
];

/// Prefix of the allocated node ports, which are not API objects.
pub const NODE_PORTS: &str = key!("ranges/servicenodeports/");
/// Prefix of the etcd API's alarms, which are not API objects.
pub const ETCD_ALARMS: &str = key!("etcd.engenho.io/alarms/");
/// Exists while an import holds the controllers.
pub const IMPORT_HOLD: &str = key!("import.engenho.io/hold");
/// The state of the current or last import.
pub const IMPORT_STATE: &str = key!("import.engenho.io/state");
/// Prefix of an import's marks, one for each object.
pub const IMPORT_MARKS: &str = key!("import.engenho.io/marks/");

/// Returns the key prefix of a resource. The core group is `""` or `core`.
pub fn resource(group: &str, plural: &str) -> String {
    object(group, plural, None, "")
}

/// Returns the key of an object. A cluster-scoped one has no namespace.
pub fn object(group: &str, plural: &str, namespace: Option<&str>, name: &str) -> String {
    let group = if group.is_empty() { "core" } else { group };
    match namespace {
        Some(namespace) => [ROOT, group, "/", plural, "/", namespace, "/", name].concat(),
        None => [ROOT, group, "/", plural, "/", name].concat(),
    }
}

/// Returns the key of a cluster-scoped object of the resource with this prefix.
pub fn cluster_scoped(resource: &str, name: &str) -> String {
    [resource, name].concat()
}

/// Returns the key of a namespaced object of the resource with this prefix.
pub fn namespaced(resource: &str, namespace: &str, name: &str) -> String {
    [resource, namespace, "/", name].concat()
}

/// Returns the key prefix of a namespace's objects of the resource with this prefix.
pub fn in_namespace(resource: &str, namespace: &str) -> String {
    namespaced(resource, namespace, "")
}

/// Returns the key or prefix for a path below the root, such as `apps/deployments/default/web`.
pub fn below_root(path: &str) -> String {
    [ROOT, path].concat()
}

/// Returns a key as kube-apiserver's messages print it: without the core group's segment.
pub fn upstream(key: &str) -> String {
    key.strip_prefix(key!("core/"))
        .map_or_else(|| key.to_owned(), below_root)
}

/// The segments of an object's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segments<'a> {
    /// API group, or `core`.
    pub group: &'a str,
    /// Plural name of the resource.
    pub plural: &'a str,
    /// Namespace, unless the object is cluster-scoped.
    pub namespace: Option<&'a str>,
    /// Name.
    pub name: &'a str,
}

/// Splits an object's key. Returns `None` for a key outside the root or with too few segments.
pub fn parse(key: &str) -> Option<Segments<'_>> {
    let (group, rest) = key.strip_prefix(ROOT)?.split_once('/')?;
    let (plural, rest) = rest.split_once('/')?;
    let (namespace, name) = match rest.split_once('/') {
        Some((namespace, name)) => (Some(namespace), name),
        None => (None, rest),
    };
    Some(Segments {
        group,
        plural,
        namespace,
        name,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_have_the_stored_layout() {
        assert_eq!(resource("", "pods"), PODS);
        assert_eq!(namespaced(PODS, "a", "b"), "/registry/core/pods/a/b");
        assert_eq!(in_namespace(JOBS, "a"), "/registry/batch/jobs/a/");
        assert_eq!(cluster_scoped(NAMESPACES, "kube-system"), KUBE_SYSTEM);
        assert_eq!(upstream("/registry/core/pods/a/b"), "/registry/pods/a/b");
        assert_eq!(upstream("/registry/batch/jobs/a/b"), "/registry/batch/jobs/a/b");
    }

    #[test]
    fn empty_namespace_does_not_let_a_name_choose_one() {
        assert_ne!(namespaced(SECRETS, "", "a/b"), namespaced(SECRETS, "a", "b"));
    }

    #[test]
    fn keys_that_name_no_object_are_not_parsed() {
        for key in ["", "/other/core/pods/a", ROOT, RBAC_GROUP, IMPORT_HOLD] {
            assert_eq!(parse(key), None, "{key}");
        }
    }

    proptest! {
        #[test]
        fn parse_returns_the_segments_of_a_key(
            group in "[^/]+", plural in "[^/]+", namespace in proptest::option::of("[^/]+"), name in "[^/]+",
        ) {
            let namespace = namespace.as_deref();
            let key = object(&group, &plural, namespace, &name);
            prop_assert_eq!(parse(&key), Some(Segments { group: &group, plural: &plural, namespace, name: &name }));
        }
    }
}

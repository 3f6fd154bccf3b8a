//! RBAC objects that upstream's bootstrap policy does not have. Each controller's role and binding are named after its user.
//! Controllers read from the store, so the rules are for writes only.

use engenho_authz::RBAC_GROUP;
pub use engenho_backend::users::*;
use serde_json::{Value, json};

/// Returns the role and binding of [`NODE_CONTROLLER`].
pub(super) fn of_node_controller() -> [Value; 2] {
    let rules = [
        rule("", "nodes", &["create", "delete", "update"]),
        rule("", "nodes/status", &["update"]),
    ];
    bound_role(NODE_CONTROLLER, &rules)
}

/// Returns the roles and bindings of the other controllers, and of [`NETWORK`].
pub(super) fn of_other_controllers() -> Vec<Value> {
    let named_in = |group: &str, resource: &str, name: &str, verbs: &[&str]| {
        let mut rule = rule(group, resource, verbs);
        rule["resourceNames"] = json!([name]);
        rule
    };
    let named = |resource: &str, name: &str, verbs: &[&str]| named_in("", resource, name, verbs);
    let tokens = [
        rule("", "secrets", &["delete", "update"]),
        rule("", "serviceaccounts", &["update"]),
    ];
    let dns = [
        rule("", "services", &["create"]),
        named("services", "kube-dns", &["delete", "patch"]),
        rule("", "events", &["create", "patch", "update"]),
        rule("apps", "daemonsets", &["create"]),
        named_in("apps", "daemonsets", "engenho-dns", &["delete"]),
        rule("networking.k8s.io", "networkpolicies", &["create"]),
        named_in("networking.k8s.io", "networkpolicies", "engenho-dns", &["delete"]),
    ];
    let mut network = [
        ("", "namespaces"),
        ("", "nodes"),
        ("", "persistentvolumes"),
        ("", "pods"),
        ("", "services"),
        ("discovery.k8s.io", "endpointslices"),
        ("networking.k8s.io", "networkpolicies"),
    ]
    .map(|(group, resource)| rule(group, resource, &["get", "list", "watch"]))
    .to_vec();
    let workloads = [
        ("", "replicationcontrollers"),
        ("apps", "daemonsets"),
        ("apps", "deployments"),
        ("apps", "replicasets"),
        ("apps", "statefulsets"),
        ("batch", "cronjobs"),
        ("batch", "jobs"),
    ];
    network.extend(workloads.map(|(group, resource)| rule(group, resource, &["list"])));
    network.extend(["kube-dns", "coredns", "coredns-custom"].map(|name| named("configmaps", name, &["list", "watch"])));
    let classes = [
        rule("storage.k8s.io", "storageclasses", &["create"]),
        named("namespaces", "kube-system", &["patch"]),
    ];
    [
        bound_role(TOKEN_CONTROLLER, &tokens),
        bound_role(DNS_CONTROLLER, &dns),
        bound_role(NETWORK, &network),
        bound_role(STORAGE_CLASS_CONTROLLER, &classes),
    ]
    .concat()
}

fn rule(group: &str, resource: &str, verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": [resource], "verbs": verbs})
}

fn bound_role(user: &str, rules: &[Value]) -> [Value; 2] {
    let (mut role, mut binding) = (object("ClusterRole", user), object("ClusterRoleBinding", user));
    role["rules"] = json!(rules);
    binding["roleRef"] = json!({"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": user});
    binding["subjects"] = json!([{"apiGroup": RBAC_GROUP, "kind": "User", "name": user}]);
    [role, binding]
}

/// Returns the ClusterRole that adds read access to `metrics.k8s.io` to `view`, `edit` and `admin`. metrics-server
/// installs the same role.
pub(super) fn metrics_reader() -> Value {
    let mut role = object("ClusterRole", "system:aggregated-metrics-reader");
    for target in ["admin", "edit", "view"] {
        role["metadata"]["labels"][format!("{RBAC_GROUP}/aggregate-to-{target}")] = "true".into();
    }
    role["rules"] = json!([{"apiGroups": [crate::resource_metrics::GROUP], "resources": ["pods", "nodes"], "verbs": ["get", "list", "watch"]}]);
    role
}

fn object(kind: &str, name: &str) -> Value {
    let labels = json!({"kubernetes.io/bootstrapping": "rbac-defaults"});
    let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": "true"});
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": kind,
        "metadata": {"name": name, "annotations": annotations, "labels": labels},
    })
}

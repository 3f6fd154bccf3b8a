//! The Node authorizer, which authorizes requests from kubelets.
//!
//! A node may access a Secret, ConfigMap, claim, volume, attachment, pod or service account token only if
//! [`crate::NodeGraph`] has a path from that object to the node.

use std::sync::OnceLock;

use engenho_apimachinery::nodes::LEASE_NAMESPACE;
use engenho_apimachinery::quote::go_quoted;
use engenho_apimachinery::selector::FieldSelector;
use engenho_catalog::boot;
use engenho_catalog::embedded::{PerVersion, VERSIONS, slot};
use engenho_features::{Feature, Features, KubernetesVersion};

use crate::attributes::{Attributes, Decision, Identity};
use crate::graph::Vertex;
use crate::objects::{self, RoleObject};
use crate::rule::PolicyRule;

/// Prefix of node user names.
const USER_PREFIX: &str = "system:node:";
/// The group of all nodes.
const GROUP: &str = "system:nodes";

/// Returns true if the object of the given kind, namespace and name has a path to the requesting node.
pub(crate) type Related<'a> = &'a dyn Fn(Vertex, &str, &str) -> bool;

/// The evaluation error that marks a node's SelfSubjectRulesReview as incomplete.
pub const NODE_RULES_UNKNOWN: &str = "node authorizer does not support user rule resolution";

/// Returns the node name if `identity` is a node. The name may be empty.
pub fn node_name(identity: &Identity) -> Option<&str> {
    identity
        .user
        .strip_prefix(USER_PREFIX)
        .filter(|_| identity.in_group(GROUP))
}

/// Returns the rules of the `system:node` ClusterRole, which apply to every node.
fn node_rules(kubernetes: KubernetesVersion) -> &'static [PolicyRule] {
    static RULES: PerVersion<OnceLock<Vec<PolicyRule>>> = [const { OnceLock::new() }; VERSIONS];
    RULES[slot(kubernetes)].get_or_init(|| {
        boot::objects_for_version(kubernetes)
            .find(|o| o["kind"] == "ClusterRole" && o["metadata"]["name"] == "system:node")
            .and_then(|role| objects::read::<RoleObject>(&role).ok())
            .map(|role| role.rules)
            .unwrap_or_default()
    })
}

fn no(reason: impl Into<String>) -> Decision {
    Decision::no_opinion(reason)
}

/// Authorizes a node's request. Returns no opinion for other users. `related` queries the graph for the requesting
/// node.
pub fn authorize_node(features: Features, attributes: &Attributes, related: Related<'_>) -> Decision {
    let Some(node) = node_name(&attributes.identity) else {
        return no("");
    };
    if node.is_empty() {
        let user = go_quoted(&attributes.identity.user);
        return no(format!("unknown node for user {user}"));
    }
    if attributes.resource_request {
        match (attributes.group.as_str(), attributes.resource.as_str()) {
            ("", "secrets") => return read_related(node, Vertex::Secret, attributes, related),
            ("", "configmaps") => return read_related(node, Vertex::ConfigMap, attributes, related),
            ("", "persistentvolumeclaims") if attributes.subresource == "status" => {
                return update_related_status(node, attributes, related);
            }
            ("", "persistentvolumeclaims") => return get_related(node, Vertex::Claim, attributes, related),
            ("", "persistentvolumes") => return get_related(node, Vertex::Volume, attributes, related),
            ("resource.k8s.io", "resourceclaims") => {
                return get_related(node, Vertex::ResourceClaim, attributes, related);
            }
            ("storage.k8s.io", "volumeattachments") => {
                return get_related(node, Vertex::VolumeAttachment, attributes, related);
            }
            // A PodCertificateRequest names the UID of its pod's ServiceAccount.
            ("", "serviceaccounts") if attributes.verb == "get" && features.enabled(Feature::PodCertificateRequest) => {
                return read_related(node, Vertex::ServiceAccount, attributes, related);
            }
            ("", "serviceaccounts") => return create_token(node, attributes, related),
            ("coordination.k8s.io", "leases") => return lease(node, attributes),
            ("storage.k8s.io", "csinodes") => return csi_node(node, attributes),
            ("resource.k8s.io", "resourceslices") => return resource_slice(node, attributes, related),
            ("certificates.k8s.io", "podcertificaterequests") => {
                return match features.enabled(Feature::PodCertificateRequest) {
                    true => pod_certificate_request(node, attributes, related),
                    false => no(""),
                };
            }
            ("certificates.k8s.io", "clustertrustbundles") => {
                let is_read = matches!(attributes.verb.as_str(), "get" | "list" | "watch");
                return match is_read && features.enabled(Feature::ClusterTrustBundle) {
                    true => Decision::allow(""),
                    false => no(""),
                };
            }
            ("storage.engenho.io", "volumes" | "deletedclaims") => return built_in_volume(attributes),
            // The handler serves a node only its own task.
            ("backup.engenho.io", "tasks") if matches!(attributes.verb.as_str(), "get" | "update") => {
                return Decision::allow("");
            }
            ("", "nodes") => return own_node(node, attributes),
            ("", "pods") => return pod(node, attributes, related),
            _ => {}
        }
    }
    if node_rules(features.version())
        .iter()
        .any(|rule| rule.allows(attributes))
    {
        Decision::allow("")
    } else {
        no("")
    }
}

/// Allows the request if the object has a path to the node.
fn by_relation(node: &str, from: Vertex, attributes: &Attributes, related: Related<'_>) -> Decision {
    if attributes.name.is_empty() {
        return no("No Object name found");
    }
    if related(from, &attributes.namespace, &attributes.name) {
        return Decision::allow("");
    }
    no(format!("no relationship found between node '{node}' and this object"))
}

fn read_related(node: &str, from: Vertex, attributes: &Attributes, related: Related<'_>) -> Decision {
    if !matches!(attributes.verb.as_str(), "get" | "list" | "watch") {
        return no("can only read resources of this type");
    }
    if !attributes.subresource.is_empty() {
        return no("cannot read subresource");
    }
    if attributes.namespace.is_empty() {
        return no("can only read namespaced object of this type");
    }
    by_relation(node, from, attributes, related)
}

fn get_related(node: &str, from: Vertex, attributes: &Attributes, related: Related<'_>) -> Decision {
    if attributes.verb != "get" {
        return no("can only get individual resources of this type");
    }
    if !attributes.subresource.is_empty() {
        return no("cannot get subresource");
    }
    by_relation(node, from, attributes, related)
}

fn update_related_status(node: &str, attributes: &Attributes, related: Related<'_>) -> Decision {
    if !matches!(attributes.verb.as_str(), "update" | "patch") {
        return no("can only get/update/patch this type");
    }
    by_relation(node, Vertex::Claim, attributes, related)
}

fn create_token(node: &str, attributes: &Attributes, related: Related<'_>) -> Decision {
    if attributes.verb != "create" || attributes.name.is_empty() {
        return no("can only create tokens for individual service accounts");
    }
    if attributes.subresource != "token" {
        return no("can only create token subresource of serviceaccount");
    }
    by_relation(node, Vertex::ServiceAccount, attributes, related)
}

fn is_object_verb(verb: &str) -> bool {
    matches!(verb, "get" | "create" | "update" | "patch" | "delete")
}

fn lease(node: &str, attributes: &Attributes) -> Decision {
    if !is_object_verb(&attributes.verb) {
        return no("can only get, create, update, patch, or delete a node lease");
    }
    if attributes.namespace != LEASE_NAMESPACE {
        return no(format!(
            "can only access leases in the \"{LEASE_NAMESPACE}\" system namespace"
        ));
    }
    // The name is not known on create. The NodeRestriction admission plugin checks it.
    if attributes.verb != "create" && attributes.name != node {
        return no("can only access node lease with the same name as the requesting node");
    }
    Decision::allow("")
}

fn csi_node(node: &str, attributes: &Attributes) -> Decision {
    if !is_object_verb(&attributes.verb) {
        return no("can only get, create, update, patch, or delete a CSINode");
    }
    if !attributes.subresource.is_empty() {
        return no("cannot authorize CSINode subresources");
    }
    if attributes.verb != "create" && attributes.name != node {
        return no("can only access CSINode with the same name as the requesting node");
    }
    Decision::allow("")
}

fn resource_slice(node: &str, attributes: &Attributes, related: Related<'_>) -> Decision {
    if !attributes.subresource.is_empty() {
        return no("cannot authorize ResourceSlice subresources");
    }
    match attributes.verb.as_str() {
        // The slice's node is in the request body. The NodeRestriction admission plugin checks it.
        "create" => Decision::allow(""),
        "get" | "update" | "patch" | "delete" => by_relation(node, Vertex::ResourceSlice, attributes, related),
        "watch" | "list" | "deletecollection" if selects(&attributes.field_selector, "spec.nodeName", node) => {
            Decision::allow("")
        }
        "watch" | "list" | "deletecollection" => {
            no("can only list/watch/deletecollection resourceslices with nodeName field selector")
        }
        _ => no(
            "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, delete, deletecollection",
        ),
    }
}

fn pod_certificate_request(node: &str, attributes: &Attributes, related: Related<'_>) -> Decision {
    if !attributes.subresource.is_empty() {
        return no("nodes may not access the status subresource of PodCertificateRequests");
    }
    match attributes.verb.as_str() {
        // The NodeRestriction admission plugin checks the request's identities.
        "create" => Decision::allow(""),
        "get" => by_relation(node, Vertex::PodCertificateRequest, attributes, related),
        "list" | "watch" if selects(&attributes.field_selector, "spec.nodeName", node) => Decision::allow(""),
        "list" | "watch" => no("can only list/watch podcertificaterequests with nodeName field selector"),
        verb => no(format!("nodes may not {verb} podcertificaterequests")),
    }
}

fn built_in_volume(attributes: &Attributes) -> Decision {
    match (attributes.subresource.as_str(), attributes.verb.as_str()) {
        // The kind's admission plugin limits a node to its own report.
        ("", "get" | "list" | "watch") | ("status", "get" | "update" | "patch") => Decision::allow(""),
        _ => no("can only read Volumes and DeletedClaims, and update their status"),
    }
}

fn own_node(node: &str, attributes: &Attributes) -> Decision {
    match (attributes.subresource.as_str(), attributes.verb.as_str()) {
        // The NodeRestriction admission plugin limits a node to its own Node object.
        ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Decision::allow(""),
        ("", "get" | "list" | "watch") => match attributes.name.as_str() {
            own if own == node => Decision::allow(""),
            "" => no(format!("node '{node}' cannot read all nodes, only its own Node object")),
            other => no(format!("node '{node}' cannot read '{other}', only its own Node object")),
        },
        _ => no(""),
    }
}

fn pod(node: &str, attributes: &Attributes, related: Related<'_>) -> Decision {
    match (attributes.subresource.as_str(), attributes.verb.as_str()) {
        ("", "get") => by_relation(node, Vertex::Pod, attributes, related),
        ("", "list" | "watch") => {
            if selects(&attributes.field_selector, "spec.nodeName", node) {
                Decision::allow("")
            } else if attributes.name.is_empty() {
                no("can only list/watch pods with spec.nodeName field selector")
            } else {
                by_relation(node, Vertex::Pod, attributes, related)
            }
        }
        // The NodeRestriction admission plugin limits a node to mirror pods and pods bound to it.
        ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Decision::allow(""),
        _ => no(""),
    }
}

/// Returns whether a field selector requires `field` to equal `value`. A malformed selector requires nothing.
fn selects(selector: &str, field: &str, value: &str) -> bool {
    let selector = FieldSelector::parse(selector, |label| Ok(label.to_owned()));
    selector.is_ok_and(|selector| selector.requires(field, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attributes::Verdict;

    fn ask(user: &str, verb: &str, group: &str, resource: &str, namespace: &str, name: &str) -> Attributes {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Attributes {
            identity: Identity {
                user: user.into(),
                groups: vec![GROUP.into()],
                ..Identity::default()
            },
            verb: verb.into(),
            resource_request: true,
            group: group.into(),
            resource: resource.into(),
            subresource: subresource.into(),
            namespace: namespace.into(),
            name: name.into(),
            ..Attributes::default()
        }
    }

    /// Authorizes a request from a node that has no pods.
    fn authorize_without_pods(attributes: &Attributes) -> Decision {
        authorize_node(Features::V1_34, attributes, &|_, _, _| false)
    }

    #[test]
    fn node_can_write_only_the_status_of_built_in_volumes() {
        let may = |verb, resource| {
            authorize_without_pods(&ask("system:node:n1", verb, "storage.engenho.io", resource, "", "v")).allowed()
        };
        assert!(may("watch", "volumes") && may("update", "volumes/status"));
        for verb in ["create", "update", "patch", "delete", "deletecollection"] {
            assert!(!may(verb, "volumes"), "{verb}");
        }
    }

    #[test]
    fn node_reaches_backups_only_through_its_task() {
        let may = |verb, resource| {
            authorize_without_pods(&ask("system:node:n1", verb, "backup.engenho.io", resource, "", "t")).allowed()
        };
        assert!(may("get", "tasks") && may("update", "tasks"));
        assert!(!may("list", "tasks") && !may("get", "backuprepositories") && !may("update", "backups/status"));
    }

    #[test]
    fn node_can_read_related_objects() {
        let resource = "resource.k8s.io";
        for (verb, group, resource, namespace, name, vertex) in [
            ("get", "", "secrets", "ns", "x", Vertex::Secret),
            ("watch", "", "secrets", "ns", "x", Vertex::Secret),
            ("list", "", "configmaps", "ns", "x", Vertex::ConfigMap),
            ("get", "", "persistentvolumeclaims", "ns", "x", Vertex::Claim),
            ("patch", "", "persistentvolumeclaims/status", "ns", "x", Vertex::Claim),
            ("get", "", "persistentvolumes", "", "x", Vertex::Volume),
            (
                "get",
                "storage.k8s.io",
                "volumeattachments",
                "",
                "x",
                Vertex::VolumeAttachment,
            ),
            ("create", "", "serviceaccounts/token", "ns", "x", Vertex::ServiceAccount),
            ("get", resource, "resourceclaims", "ns", "x", Vertex::ResourceClaim),
            ("delete", resource, "resourceslices", "", "x", Vertex::ResourceSlice),
            ("get", "", "pods", "ns", "x", Vertex::Pod),
        ] {
            let asked = ask("system:node:n1", verb, group, resource, namespace, name);
            let knows = |v: Vertex, ns: &str, n: &str| (v, ns, n) == (vertex, namespace, name);
            assert_eq!(
                authorize_node(Features::V1_34, &asked, &knows),
                Decision::allow(""),
                "{verb} {resource}"
            );
            let reason = "no relationship found between node 'n1' and this object";
            assert_eq!(
                authorize_without_pods(&asked),
                Decision::no_opinion(reason),
                "{verb} {resource}"
            );
        }
        let nameless = ask("system:node:n1", "list", "", "secrets", "ns", "");
        assert_eq!(
            authorize_node(Features::V1_34, &nameless, &|_, _, _| true).reason,
            "No Object name found"
        );
    }

    #[test]
    fn node_can_write_its_own_objects() {
        let storage = "storage.k8s.io";
        let leases = "coordination.k8s.io";
        for (verb, group, resource, namespace, name, allowed) in [
            ("create", "", "nodes", "", "", true),
            ("get", "", "nodes", "", "n1", true),
            ("get", "", "nodes", "", "n2", false),
            ("watch", "", "nodes", "", "", false),
            ("delete", "", "nodes", "", "n1", false),
            ("patch", "", "nodes/status", "", "n1", true),
            ("get", "", "nodes/proxy", "", "n1", false),
            ("update", leases, "leases", "kube-node-lease", "n1", true),
            ("create", leases, "leases", "kube-node-lease", "", true),
            ("update", leases, "leases", "kube-node-lease", "n2", false),
            ("update", leases, "leases", "default", "n1", false),
            ("list", leases, "leases", "kube-node-lease", "", false),
            ("get", storage, "csinodes", "", "n1", true),
            ("get", storage, "csinodes", "", "n2", false),
            ("get", "", "secrets", "ns", "x", false),
            ("list", "", "secrets", "ns", "", false),
            ("create", "", "secrets", "ns", "x", false),
            ("get", "", "persistentvolumes", "", "x", false),
            ("create", "", "serviceaccounts/token", "ns", "x", false),
            ("create", "", "pods", "ns", "", true),
            ("delete", "", "pods", "ns", "p", true),
            ("update", "", "pods", "ns", "p", false),
            ("patch", "", "pods/status", "ns", "p", true),
            ("create", "", "pods/eviction", "ns", "p", true),
            ("create", "", "pods/exec", "ns", "p", false),
            ("create", "resource.k8s.io", "resourceslices", "", "", true),
            ("delete", "resource.k8s.io", "resourceslices", "", "s", false),
            ("list", "", "services", "", "", true),
            ("create", "", "events", "ns", "", true),
            ("create", "authentication.k8s.io", "tokenreviews", "", "", true),
            ("delete", "", "services", "ns", "s", false),
        ] {
            let decision = authorize_without_pods(&ask("system:node:n1", verb, group, resource, namespace, name));
            let expected = if allowed { Verdict::Allow } else { Verdict::NoOpinion };
            assert_eq!(decision.verdict, expected, "{verb} {resource} {namespace}/{name}");
        }
    }

    #[test]
    fn node_deletes_only_the_collection_of_its_own_slices() {
        for (selector, expected) in [
            ("spec.nodeName=n1,spec.driver=gpu", Verdict::Allow),
            ("spec.nodeName=n2", Verdict::NoOpinion),
            ("spec.driver=gpu", Verdict::NoOpinion),
        ] {
            let mut request = ask(
                "system:node:n1",
                "deletecollection",
                "resource.k8s.io",
                "resourceslices",
                "",
                "",
            );
            request.field_selector = selector.to_owned();
            assert_eq!(authorize_without_pods(&request).verdict, expected, "{selector}");
        }
    }

    #[test]
    fn node_identity_requires_the_nodes_group() {
        let mut request = ask("system:node:n1", "create", "", "nodes", "", "");
        request.identity.groups.clear();
        assert_eq!(authorize_without_pods(&request), Decision::no_opinion(""));
        let nameless = ask("system:node:", "create", "", "nodes", "", "");
        assert_eq!(
            authorize_without_pods(&nameless).reason,
            r#"unknown node for user "system:node:""#
        );
        assert_eq!(node_name(&ask("n1", "", "", "", "", "").identity), None);
    }

    #[test]
    fn node_name_selector_must_require_equality() {
        for (selector, selects_n1) in [
            ("spec.nodeName=n1", true),
            ("spec.nodeName==n1", true),
            ("status.phase!=Running,spec.nodeName=n1", true),
            ("spec.nodeName!=n1", false),
            ("spec.nodeName=n2", false),
            ("spec.nodeName=n1\\,x", false),
            ("x=a\\,spec.nodeName=n1", false),
            ("x=a\\\\,spec.nodeName=n1", true),
            ("spec.nodeName", false),
            ("", false),
        ] {
            assert_eq!(selects(selector, "spec.nodeName", "n1"), selects_n1, "{selector}");
        }
    }

    #[test]
    fn system_node_rules_are_loaded() {
        assert!(node_rules(KubernetesVersion::V1_34).len() > 10);
    }
}

//! The writes that may pass an admission webhook that has had no ready pod yet.

use engenho_apimachinery::json::fields;
use engenho_apiserver::Identity;
use engenho_apiserver::extension::RequestInfo;
use serde_json::Value;

/// The part that a write has in starting the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Nodes, pods or Services cannot work without it, and it starts no workload.
    Infrastructure,
    /// A controller starts a workload, which may be a webhook's.
    Workload,
    /// A pod writes a lock, a certificate or its configuration in its own namespace, which may be a webhook's.
    OwnState,
    /// It has no part.
    None,
}

/// Classifies a write. `is_held` is true until the finish.
pub fn need(user: &Identity, info: &RequestInfo, is_held: bool) -> Need {
    let account = user.user.strip_prefix("system:serviceaccount:");
    let namespace = account.and_then(|account| Some(account.split_once(':')?.0));
    // Unlike a pod's token, the identity of a built-in controller has no uid.
    let is_component = (namespace == Some("kube-system") && user.uid.is_empty())
        || user.in_group("system:nodes")
        || user.user.starts_with("system:kube-")
        || (user.user.starts_with("system:engenho:") && (is_held || user.user != "system:engenho:addons"));
    match (&*info.group, &*info.resource, &*info.subresource) {
        _ if !matches!(&*info.verb, "create" | "update" | "patch") => Need::None,
        ("authentication.k8s.io" | "authorization.k8s.io", ..) => Need::Infrastructure,
        // The importer labels Nodes, chooses the default classes, and records the transfer of volumes.
        ("", "nodes" | "persistentvolumes", "")
        | ("storage.k8s.io", "storageclasses", "")
        | ("networking.k8s.io", "ingressclasses", "")
            if is_held =>
        {
            Need::Infrastructure
        }
        ("", "configmaps", "") if is_held && info.namespace == "kube-system" && info.name == crate::wire::BASELINE => {
            Need::Infrastructure
        }
        ("", "configmaps" | "events" | "secrets", "") | ("coordination.k8s.io" | "events.k8s.io", _, "") => {
            match (is_component, namespace == Some(&info.namespace)) {
                (true, _) => Need::Infrastructure,
                (false, true) => Need::OwnState,
                (false, false) => Need::None,
            }
        }
        _ if !is_component => Need::None,
        (_, _, "status" | "token")
        | ("", "endpoints" | "nodes" | "persistentvolumes" | "serviceaccounts", "")
        | ("discovery.k8s.io" | "storage.k8s.io", _, "")
        | ("networking.k8s.io", "servicecidrs", "") => Need::Infrastructure,
        ("", "services", "") if info.namespace == "kube-system" => Need::Infrastructure,
        ("", "persistentvolumeclaims", "") if info.verb != "create" => Need::Infrastructure,
        ("", "pods" | "persistentvolumeclaims", "" | "binding") | ("apps", _, "") => Need::Workload,
        _ => Need::None,
    }
}

/// Returns whether a write creates a pod that can wait for a webhook that fails open. The webhook's own pods may need
/// those of the system, such as a network plugin's.
pub(crate) fn can_wait(info: &RequestInfo, pod: &Value) -> bool {
    let is_system = info.namespace == "kube-system" || pod["spec"]["hostNetwork"] == true;
    (&*info.verb, &*info.resource, &*info.subresource) == ("create", "pods", "") && !is_system
}

/// Returns whether a Service selects an object, or the pods of its template.
pub fn selects(service: &Value, object: &Value) -> bool {
    let labels = &object.pointer("/spec/template").unwrap_or(object)["metadata"]["labels"];
    let mut selector = fields(&service["spec"]["selector"]).peekable();
    selector.peek().is_some() && selector.all(|(name, value)| labels[name] == *value)
}

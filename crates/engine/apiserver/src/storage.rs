//! Object storage from `engenho-backend`, and the requests to which its quota applies.

use engenho_authz::Identity;
pub use engenho_backend::storage::*;

use self::quota::Writer;
use crate::protocol::request::RequestInfo;

/// Returns `None` for an exempt request: one of an administrator, one of a component about the cluster's own
/// objects, or a deletion, which first adds a timestamp.
pub(crate) fn quota_writer(user: &Identity, info: &RequestInfo) -> Option<Writer> {
    if !matches!(&*info.verb, "create" | "update" | "patch") || info.subresource == "eviction" {
        return None;
    }
    // The controllers of engenho's own kinds are in `system:masters`.
    if user.in_group("system:masters") && user.user != "system:engenho:control" {
        return None;
    }
    let is_component = user.in_group("system:nodes")
        || ["system:engenho:", "system:kube-", "system:serviceaccount:kube-system:"]
            .iter()
            .any(|prefix| user.user.starts_with(prefix));
    let is_system = matches!(&*info.namespace, "" | "kube-system" | "kube-node-lease") || info.resource == "namespaces";
    match (is_component, is_system) {
        (false, _) => Some(Writer::User),
        (true, true) => None,
        (true, false) if info.subresource.is_empty() => Some(Writer::Component),
        (true, false) => Some(Writer::Status),
    }
}

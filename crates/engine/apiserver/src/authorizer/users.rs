//! Recognition of service accounts and nodes by their user names.

use engenho_apimachinery::names::{dns_label, dns_subdomain};
use engenho_authz::Identity;

/// Extra attribute with the node of the pod that a token is bound to.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// Returns the namespace and name in a valid user name of a service account.
pub(crate) fn service_account(user: &str) -> Option<(&str, &str)> {
    let parts = user.strip_prefix("system:serviceaccount:")?.split_once(':');
    parts.filter(|(namespace, name)| dns_label(namespace).is_empty() && dns_subdomain(name).is_empty())
}

/// Returns the node in a valid user name of a node.
pub(crate) fn node(user: &str) -> Option<&str> {
    user.strip_prefix("system:node:")
        .filter(|name| dns_subdomain(name).is_empty())
}

/// Returns whether the user is a service account whose token is bound to `node`.
pub(crate) fn is_associated(identity: &Identity, node: &str) -> bool {
    service_account(&identity.user).is_some()
        && dns_subdomain(node).is_empty()
        && identity.extra.get(NODE_NAME).is_some_and(|names| *names == [node])
}

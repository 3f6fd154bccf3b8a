//! The 403 response for a failed authorization check.

use engenho_authz::{Attributes, Decision};

use crate::protocol::status::{GroupResource, Status};

/// Fails unless the decision allows the request. An authorizer's error becomes part of the message.
pub(crate) fn unless_allowed(attributes: &Attributes, decision: &Decision) -> Result<(), Status> {
    match (&decision.error, decision.reason.as_str()) {
        _ if decision.allowed() => Ok(()),
        (None, reason) => Err(refusal(attributes, reason)),
        (Some(error), "") => Err(refusal(attributes, error)),
        (Some(error), reason) => Err(refusal(attributes, &format!("{error}: {reason}"))),
    }
}

/// Returns the 403 Forbidden, with upstream's message.
pub(crate) fn refusal(a: &Attributes, reason: &str) -> Status {
    let user = &a.identity.user;
    if !a.resource_request {
        return Status::forbidden_path(user, &a.verb, &a.path, reason);
    }
    let mut resource = a.resource.clone();
    if !a.subresource.is_empty() {
        resource = format!("{resource}/{}", a.subresource);
    }
    let mut text = format!(
        "User {user:?} cannot {} resource {resource:?} in API group {:?}",
        a.verb, a.group
    );
    if a.namespace.is_empty() {
        text.push_str(" at the cluster scope");
    } else {
        text.push_str(&format!(" in the namespace {:?}", a.namespace));
    }
    if !reason.is_empty() {
        text.push_str(&format!(": {reason}"));
    }
    Status::forbidden(
        GroupResource {
            group: &a.group,
            resource: &a.resource,
        },
        &a.name,
        &text,
    )
}

//! The admission chain: NamespaceLifecycle, the other built-in plugins, admission policies and webhooks.

mod lookup;
mod plugins;
mod pod_security;
mod policies;
mod reinvocation;
mod webhooks;

pub(crate) use plugins::{Admission, connect};
use std::sync::LazyLock;
pub(crate) use webhooks::may_call_webhooks;

use crate::base::projection::Projection;
use crate::context::Context;
use crate::protocol::status::{Cause, GroupResource, Status};
use crate::storage::{TxnExtras, undecodable};

const NAMESPACES: GroupResource<'static> = GroupResource {
    group: "",
    resource: "namespaces",
};

/// NamespaceLifecycle admission: rejects a creation in a missing or terminating namespace. Returns the precondition
/// that the namespace is unchanged at commit.
pub(crate) fn create(context: &Context, name: &str) -> Result<TxnExtras, Status> {
    let namespace = &context.info.namespace;
    let mut extras = TxnExtras::default();
    if !context.resource.namespaced {
        return Ok(extras);
    }
    let key = format!("/registry/core/namespaces/{namespace}");
    let Some(stored) = context.storage().get(&key)? else {
        return Err(Status::not_found(NAMESPACES, namespace));
    };
    static DELETION: LazyLock<Projection> = LazyLock::new(|| Projection::of(["metadata.deletionTimestamp"]));
    if crate::base::object::is_terminating(&DELETION.decode(&stored.bytes).map_err(undecodable)?) {
        let text = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        };
        return Err(Status::forbidden(context.gr(), name, &text).with_causes(vec![cause]));
    }
    extras.guard(key, stored.revision);
    Ok(extras)
}

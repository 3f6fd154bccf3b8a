//! Admission: objects live only in namespaces that exist and stay, and go through the built-in plugins,
//! policies and webhooks.

mod lookup;
mod plugins;
mod policies;
mod security;
mod webhooks;

pub(crate) use plugins::{Admission, connect};
use serde_json::Value;
pub(crate) use webhooks::concern;

use crate::context::Context;
use crate::protocol::status::{Cause, GroupResource, Status};
use crate::storage::{Along, parse_stored};

const NAMESPACES: GroupResource<'static> = GroupResource {
    group: "",
    resource: "namespaces",
};

/// Checks that an object may be created in the request's namespace, and gives the condition under which that stays true.
pub(crate) fn create(context: &Context, name: &str) -> Result<Along, Status> {
    let namespace = &context.info.namespace;
    let mut along = Along::default();
    if !context.resource.namespaced {
        return Ok(along);
    }
    let key = format!("/registry/core/namespaces/{namespace}");
    let Some(stored) = context.storage().get(&key)? else {
        return Err(Status::not_found(NAMESPACES, namespace));
    };
    let object: Value = parse_stored(&stored.bytes)?;
    if crate::base::object::is_terminating(&object) {
        let text = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        };
        return Err(Status::forbidden(context.gr(), name, &text).with_causes(vec![cause]));
    }
    along.guard(key, stored.revision);
    Ok(along)
}

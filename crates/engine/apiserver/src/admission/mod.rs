//! The admission chain: NamespaceLifecycle, the other built-in plugins, admission policies and webhooks.

mod active;
mod annotation;
mod csr_signature;
mod lookup;
mod owner_references;
mod plugins;
mod pod_security;
mod policies;
mod reinvocation;
mod webhooks;

use engenho_admission::Plugin;
use engenho_apimachinery::storage_key;

pub(crate) use plugins::{Admission, connect};

pub(crate) use webhooks::may_call_webhooks;

use crate::admission_config::policies::PolicyHook;
use crate::context::Context;
use crate::protocol::status::{Cause, GroupResource, Status};
use crate::storage::TxnExtras;

const NAMESPACES: GroupResource<'static> = GroupResource {
    group: "",
    resource: "namespaces",
};

/// Returns whether a webhook, policy or extension may use the managedFields of a write. No built-in plugin does.
pub(crate) fn uses_managed_fields(context: &Context, subresource: &str) -> Result<bool, Status> {
    let (server, resource) = (&context.server, &context.resource);
    let mut admitters = server.deps.options.extensions.admitters.iter();
    let any_concerned = |hooks: &[PolicyHook]| hooks.iter().any(|hook| hook.policy.concerns(&resource.plural));
    Ok(admitters.any(|admitter| {
        admitter.handles(&resource.group, &resource.plural, subresource) && admitter.uses_managed_fields()
    }) || may_call_webhooks(context)?
        || any_concerned(&active::validating_policies(context)?)
        || (policies::may_mutate(context)? && any_concerned(&active::mutating_policies(context)?)))
}

/// NamespaceLifecycle admission: rejects a creation in a missing or terminating namespace. Returns the precondition
/// that the namespace is unchanged at commit.
pub(crate) fn create(context: &Context, name: &str) -> Result<TxnExtras, Status> {
    let namespace = &context.info.namespace;
    let mut extras = TxnExtras::default();
    let has_lifecycle = context.admits_with(Plugin::NamespaceLifecycle);
    if !context.resource.namespaced || !(has_lifecycle || context.admits_with(Plugin::NamespaceExists)) {
        return Ok(extras);
    }
    let key = storage_key::cluster_scoped(storage_key::NAMESPACES, namespace);
    let Some(stored) = context.storage().get(&key)? else {
        return Err(Status::not_found(NAMESPACES, namespace));
    };
    if has_lifecycle && crate::base::object::is_terminating(&*context.server.decoded.get(&stored)?) {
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

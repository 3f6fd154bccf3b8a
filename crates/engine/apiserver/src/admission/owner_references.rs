//! The OwnerReferencesPermissionEnforcement admission plugin: an owner reference must not give its writer the power to
//! delete an object, or to block a deletion.

use engenho_apimachinery::json::{items, text};
use engenho_authz::Attributes;
use serde_json::Value;

use crate::context::Context;

fn references(object: &Value) -> &[Value] {
    items(&object["metadata"]["ownerReferences"])
}

/// Returns the references of `new` that block their owner's deletion, and did not before.
fn newly_blocking<'a>(new: &'a [Value], old: &[Value]) -> Vec<&'a Value> {
    let blocks = |reference: &Value| reference["blockOwnerDeletion"] == true;
    let blocked_before = |reference: &Value| old.iter().any(|old| old["uid"] == reference["uid"] && blocks(old));
    new.iter().filter(|new| blocks(new) && !blocked_before(new)).collect()
}

/// Returns upstream's message if the user may not write these owner references.
pub(super) async fn refusal(
    context: &Context,
    subresource: &str,
    name: &str,
    object: &Value,
    old: Option<&Value>,
) -> Option<String> {
    let resource = &context.resource;
    let (new, before) = (references(object), old.map_or(&[][..], references));
    // Kubelets write back whatever references they have read.
    if new == before || (&*resource.group, &*resource.plural, subresource) == ("", "pods", "status") {
        return None;
    }
    let attributes =
        |verb: &str, [group, version, plural, subresource, name]: [&str; 5], namespaced: bool| Attributes {
            identity: context.identity.clone(),
            resource_request: true,
            verb: verb.to_owned(),
            group: group.to_owned(),
            version: version.to_owned(),
            resource: plural.to_owned(),
            subresource: subresource.to_owned(),
            namespace: if namespaced {
                context.info.namespace.clone()
            } else {
                String::new()
            },
            name: name.to_owned(),
            ..Attributes::default()
        };
    if old.is_some() {
        let own = [
            &*resource.group,
            &*resource.version,
            &*resource.plural,
            subresource,
            name,
        ];
        if let Some(reason) = denial(context, attributes("delete", own, resource.namespaced)).await {
            return Some(format!(
                "cannot set an ownerRef on a resource you can't delete: {reason}, <nil>"
            ));
        }
    }
    let blocking = newly_blocking(new, before);
    let any = ["*", "*", "*", "finalizers", "*"];
    if blocking.is_empty() || denial(context, attributes("update", any, false)).await.is_none() {
        return None;
    }
    for reference in blocking {
        let (api_version, kind) = (text(&reference["apiVersion"]), text(&reference["kind"]));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let Some(owner) = context.catalog.kind(group, version, kind) else {
            return Some(format!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
                 {api_version} Kind {kind}: no matches for kind {kind:?} in version {api_version:?}"
            ));
        };
        let finalizers = [group, version, &*owner.plural, "finalizers", text(&reference["name"])];
        if let Some(reason) = denial(context, attributes("update", finalizers, owner.namespaced)).await {
            return Some(format!(
                "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: \
                 {reason}, <nil>"
            ));
        }
    }
    None
}

/// Returns the authorizer's reason unless it allows the request.
async fn denial(context: &Context, attributes: Attributes) -> Option<String> {
    let decision = context.server.deps.authorizer.authorize(&attributes).await;
    (!decision.allowed()).then_some(decision.reason)
}

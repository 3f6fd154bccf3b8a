//! Hooks of admission policies and their bindings: the author must be allowed to read the parameter objects, because a
//! policy can copy them into an object or a message.

use async_trait::async_trait;
use engenho_apimachinery::json::text;
use engenho_authz::GROUP_MASTERS;
use serde_json::Value;

use super::Hooks;
use crate::authorizer::{Attributes, Identity};
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};
use crate::storage::parse_stored;

/// Hooks of mutating and validating policies.
pub(super) struct Policies;

/// Hooks of bindings.
pub(super) struct Bindings {
    /// Plural name of the bound kind.
    policies: &'static str,
}

pub(super) const MUTATING_BINDINGS: Bindings = Bindings {
    policies: "mutatingadmissionpolicies",
};
pub(super) const VALIDATING_BINDINGS: Bindings = Bindings {
    policies: "validatingadmissionpolicies",
};

#[async_trait]
impl Hooks for Policies {
    async fn authorize_write(
        &self,
        context: &Context,
        name: &str,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        let kind = &new["spec"]["paramKind"];
        let is_unchanged = old.is_some_and(|old| old["spec"]["paramKind"] == *kind);
        if kind.is_null() || is_unchanged || context.identity.in_group(GROUP_MASTERS) {
            return Ok(());
        }
        let attributes = read_access(context, "get", kind, "*", "*");
        if context.server.deps.authorizer.authorize(&attributes).await.allowed() {
            return Ok(());
        }
        let detail = format!(
            "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
            go_user(&context.identity),
            text(&kind["kind"]),
            text(&kind["apiVersion"])
        );
        Err(context.invalid(name, &[FieldError::forbidden("spec.paramKind", &detail)]))
    }
}

impl Bindings {
    fn policy(&self, context: &Context, name: &str) -> Result<Option<Value>, Status> {
        let own = &context.resource;
        let Some(resource) = context.catalog.resource(&own.group, &own.version, self.policies) else {
            return Ok(None);
        };
        let stored = context.storage().get(&resource.storage_key("", name))?;
        stored.map(|stored| parse_stored(&stored.bytes)).transpose()
    }
}

#[async_trait]
impl Hooks for Bindings {
    async fn authorize_write(
        &self,
        context: &Context,
        name: &str,
        new: &Value,
        _old: Option<&Value>,
    ) -> Result<(), Status> {
        // Every update is checked: other actions or a wider match can reveal the same parameters to other users.
        let reference = &new["spec"]["paramRef"];
        if reference.is_null() || context.identity.in_group(GROUP_MASTERS) {
            return Ok(());
        }
        let policy_name = text(&new["spec"]["policyName"]);
        let policy = self.policy(context, policy_name)?.unwrap_or_default();
        let kind = &policy["spec"]["paramKind"];
        let param = text(&reference["name"]);
        let verb = if param.is_empty() { "list" } else { "get" };
        let attributes = read_access(context, verb, kind, text(&reference["namespace"]), param);
        if context.server.deps.authorizer.authorize(&attributes).await.allowed() {
            return Ok(());
        }
        let lacks = format!(
            "user {} does not have \"{verb}\" permission",
            go_user(&context.identity)
        );
        let rest =
            format!("to determine minimum required permissions and {lacks} for all groups, versions and resources");
        let detail = if policy.is_null() {
            format!("unable to get policy {policy_name} {rest}")
        } else if !kind.is_null() && attributes.resource == "*" {
            let (api_version, kind) = (text(&kind["apiVersion"]), text(&kind["kind"]));
            format!("unable to resolve paramKind &{{{api_version} {kind}}} {rest}")
        } else {
            format!("{lacks} on the object referenced by paramRef")
        };
        Err(context.invalid(name, &[FieldError::forbidden("spec.paramRef", &detail)]))
    }
}

/// Returns the request that reads objects of a `paramKind`, with wildcards for the parts that are unknown.
fn read_access(context: &Context, verb: &str, kind: &Value, namespace: &str, name: &str) -> Attributes {
    let api_version = kind["apiVersion"].as_str().unwrap_or("*/*");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = context.catalog.kind(group, version, text(&kind["kind"]));
    Attributes {
        identity: context.identity.clone(),
        resource_request: true,
        verb: verb.to_owned(),
        group: group.to_owned(),
        version: version.to_owned(),
        resource: resource.map_or("*", |resource| &*resource.plural).to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..Attributes::default()
    }
}

/// Formats a user as Go's `%v` does.
fn go_user(identity: &Identity) -> String {
    let extra = identity.extra.iter();
    let extra: Vec<String> = extra
        .map(|(key, values)| format!("{key}:[{}]", values.join(" ")))
        .collect();
    format!(
        "&{{{} {} [{}] map[{}]}}",
        identity.user,
        identity.uid,
        identity.groups.join(" "),
        extra.join(" ")
    )
}

//! Token Secrets of privileged ServiceAccounts. A tenant cannot get, change or delete one, because each response would
//! show it. Her lists and watches have it without the token.

use bytes::Bytes;
use serde_json::Value;

use super::inventory::{Inventory, decode_token};
use super::{Tenant, check};
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::Status;

/// Returns whether the request is for the Secrets of one namespace.
pub(crate) fn is_for_secrets(context: &Context) -> bool {
    context.resource.group.is_empty() && context.resource.plural == "secrets" && !context.info.namespace.is_empty()
}

/// Admits a request for Secrets before its handler runs. Returns whether its response must pass [`without_token`].
pub(crate) async fn screen(context: &Context) -> Result<bool, Status> {
    let name = &context.info.path_name;
    match context.info.verb.as_str() {
        // A JSON patch could test the token before admission sees the result.
        "update" | "patch" | "delete" => check_change(context, name).await?,
        "list" | "watch" | "deletecollection" => {
            if let Some(tenant) = Tenant::of(context)?.filter(|tenant| !tenant.limits().are_lifted()) {
                return tenant.is_confirmed().await;
            }
        }
        _ => {}
    }
    Ok(false)
}

/// Admits a change or a deletion of the stored Secret `name`.
pub(crate) async fn check_change(context: &Context, name: &str) -> Result<(), Status> {
    check(context, name, "", &|it| it.of_secret(name)).await
}

/// Admits a get of the Secret with this JSON.
pub(crate) async fn check_get(context: &Context, json: &[u8]) -> Result<(), Status> {
    match decode_token(json)? {
        Some(secret) => check(context, object::name(&secret), "", &|it| Ok(it.of_token(&secret))).await,
        None => Ok(()),
    }
}

/// Returns a Secret at `revision` without its token, if that leads out of the namespace.
pub(crate) fn without_token(context: &Context, json: &[u8], revision: u64) -> Result<Option<Bytes>, Status> {
    let Some(mut secret) = decode_token(json)? else {
        return Ok(None);
    };
    let Some(tenant) = Tenant::of(context)? else {
        return Ok(None);
    };
    let limits = tenant.limits();
    if limits.are_lifted() || Inventory::new(&context.server, &limits).of_token(&secret).is_none() {
        return Ok(None);
    }
    if let Some(Value::Object(data)) = secret.get_mut("data") {
        data.remove("token");
    }
    Ok(Some(object::encode(&secret, "Secret", "v1").at(revision)))
}

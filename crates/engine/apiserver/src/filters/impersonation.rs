//! Impersonation filter: authorizes and applies the `Impersonate-User`, `-Group`, `-Uid` and `-Extra-*` headers.

mod constrained;
mod plan;

use engenho_features::Feature;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use crate::audit::AuditContext;
use crate::authorizer::{Attributes, Identity};
use crate::context::ServerState;
use crate::protocol::forbidden;
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;
use crate::tenants;

const USER: HeaderName = HeaderName::from_static("impersonate-user");
const GROUP: HeaderName = HeaderName::from_static("impersonate-group");
const UID: HeaderName = HeaderName::from_static("impersonate-uid");
const EXTRA_PREFIX: &str = "impersonate-extra-";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// Decodes a header value. An undecodable value is an error: ignoring it would run the request as the original user.
fn utf8(value: &HeaderValue) -> Result<String, Status> {
    std::str::from_utf8(value.as_bytes())
        .map(str::to_owned)
        .map_err(|_| Status::bad_request("an impersonation header is not UTF-8"))
}

/// Returns the effective user of the request and removes the impersonation headers.
pub(crate) async fn apply(
    server: &ServerState,
    info: &RequestInfo,
    identity: Identity,
    headers: &mut HeaderMap,
    audited: Option<&AuditContext>,
) -> Result<Identity, Status> {
    let is_constrained = server.features().enabled(Feature::ConstrainedImpersonation);
    let text = |name: &HeaderName| headers.get(name).map_or_else(|| Ok(String::new()), utf8);
    let (user, uid) = (text(&USER)?, text(&UID)?);
    let groups: Vec<String> = headers.get_all(&GROUP).iter().map(utf8).collect::<Result<_, _>>()?;
    let mut target = Identity {
        user,
        uid,
        groups,
        ..Identity::default()
    };
    for (name, value) in headers.iter() {
        let Some(key) = name.as_str().strip_prefix(EXTRA_PREFIX) else {
            continue;
        };
        let key = percent_decode_str(key).decode_utf8_lossy();
        let key = if is_constrained {
            key.into_owned()
        } else {
            key.to_lowercase()
        };
        let values = target.extra.entry(key).or_default();
        values.push(utf8(value)?);
    }
    if target == Identity::default() {
        return Ok(identity);
    }
    if target.user.is_empty() {
        if is_constrained {
            return Err(plan::missing_user(&target));
        }
        return Err(Status::internal(
            "requested impersonation without a user: Impersonate-User must be set",
        ));
    }
    let names: Vec<HeaderName> = headers
        .keys()
        .filter(|n| n.as_str().starts_with("impersonate-"))
        .cloned()
        .collect();
    for name in names {
        headers.remove(name);
    }
    let constraint = if is_constrained {
        let request = info.attributes(&identity);
        let begun = Instant::now();
        let permitted = Box::pin(constrained::permit(server, &request, &target)).await;
        if let Some(audited) = audited {
            audited.track_latency("impersonation", begun.elapsed());
        }
        let mode = permitted?;
        mode.complete(&mut target);
        mode.constraint()
    } else {
        permit(server, &identity, &target).await?;
        let namespace = service_account(&target.user).map(|(namespace, _)| namespace.to_owned());
        plan::add_implied_groups(&mut target, namespace);
        None
    };
    if constraint.is_none() {
        Box::pin(tenants::impersonate(server, &identity, &target)).await?;
    }
    if let Some(audited) = audited.filter(|_| is_constrained || target != identity) {
        audited.impersonated(&target, constraint);
    }
    Ok(target)
}

fn service_account(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(SERVICE_ACCOUNT_PREFIX)?
        .split_once(':')
        .filter(|(ns, name)| !ns.is_empty() && !name.is_empty())
}

/// Authorizes the verb `impersonate` for the target's user, groups, extra values and uid.
async fn permit(server: &ServerState, user: &Identity, target: &Identity) -> Result<(), Status> {
    let attributes_of = |group: &str, resource: &str, subresource: &str, namespace: &str, name: &str| Attributes {
        identity: user.clone(),
        verb: "impersonate".into(),
        resource_request: true,
        group: group.into(),
        version: if group.is_empty() { String::new() } else { "v1".into() },
        resource: resource.into(),
        subresource: subresource.into(),
        namespace: namespace.into(),
        name: name.into(),
        ..Attributes::default()
    };
    let mut wanted = vec![match service_account(&target.user) {
        Some((namespace, name)) => attributes_of("", "serviceaccounts", "", namespace, name),
        None => attributes_of("", "users", "", "", &target.user),
    }];
    wanted.extend(
        target
            .groups
            .iter()
            .map(|group| attributes_of("", "groups", "", "", group)),
    );
    for (key, values) in &target.extra {
        let of_key = |value: &String| attributes_of("authentication.k8s.io", "userextras", key, "", value);
        wanted.extend(values.iter().map(of_key));
    }
    if !target.uid.is_empty() {
        wanted.push(attributes_of("authentication.k8s.io", "uids", "", "", &target.uid));
    }
    for attributes in &wanted {
        let decision = server.deps.authorizer.authorize(attributes).await;
        // Impersonation fails closed on any authorizer error.
        if !decision.allowed() || decision.error.is_some() {
            return Err(forbidden::refusal(attributes, &decision.reason));
        }
    }
    Ok(())
}

/// Maximum length of a user's name in the history, in characters.
const AUTHOR_CHARS_MAX: usize = 256;

/// Returns the author of a request's writes, which is never empty.
pub(super) fn author(authenticated: &str, user: &str) -> String {
    let short = |name: &str| match name {
        "" => "(unnamed)".to_owned(),
        name => name.chars().take(AUTHOR_CHARS_MAX).collect(),
    };
    if authenticated == user {
        short(user)
    } else {
        format!("{} as {}", short(authenticated), short(user))
    }
}

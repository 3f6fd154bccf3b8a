//! Legacy service account tokens, stored in Secrets of type `kubernetes.io/service-account-token`. They do not expire,
//! and are valid as long as the Secret contains them.

use engenho_authz::authn::{service_account_of, service_account_user};
use engenho_authz::service_account_identity;
use serde_json::{Map, Value, json};

use crate::KeysError;
use crate::objects::{Objects, constant_time_eq, data, is_deleted, uid};
use crate::service_account::{Issuer, Reference};
use crate::verdict::{Accepted, Rejected};

/// The `iss` claim of legacy tokens.
pub const ISSUER: &str = "kubernetes/serviceaccount";
/// Type of service account token Secrets.
pub const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
/// Annotation with the service account's name.
pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// Annotation with the service account's UID.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Key of the token in the Secret's `data`.
pub const TOKEN_KEY: &str = "token";
/// Label with the date on which the token was last used.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Label with the date since which the token is rejected.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

const CLAIM_NAMESPACE: &str = "kubernetes.io/serviceaccount/namespace";
const CLAIM_SECRET: &str = "kubernetes.io/serviceaccount/secret.name";
const CLAIM_NAME: &str = "kubernetes.io/serviceaccount/service-account.name";
const CLAIM_UID: &str = "kubernetes.io/serviceaccount/service-account.uid";

/// Issues a legacy token for a service account, bound to the Secret named `secret`.
pub fn issue(issuer: &Issuer, namespace: &str, account: &Reference, secret: &str) -> Result<String, KeysError> {
    issuer.keys().sign(&json!({
        "iss": ISSUER,
        CLAIM_NAMESPACE: namespace,
        CLAIM_SECRET: secret,
        CLAIM_NAME: account.name,
        CLAIM_UID: account.uid,
        "sub": service_account_user(namespace, &account.name),
    }))
}

pub(crate) fn validate<O: Objects>(
    token: &str,
    claims: &Map<String, Value>,
    objects: &O,
) -> Result<Accepted, Rejected<O::Error>> {
    let text = |claim: &str, name: &str| {
        let text = claims
            .get(claim)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty());
        text.ok_or_else(|| Rejected::invalid(format!("{name} claim is missing")))
    };
    let subject = text("sub", "sub")?;
    let namespace = text(CLAIM_NAMESPACE, "namespace")?;
    let secret_name = text(CLAIM_SECRET, "secretName")?;
    let name = text(CLAIM_NAME, "serviceAccountName")?;
    let account_uid = text(CLAIM_UID, "serviceAccountUID")?;
    if service_account_of(subject) != Some((namespace, name)) {
        return Err(Rejected::invalid("sub claim is invalid"));
    }
    let get = |plural: &str, name: &str| objects.get(plural, namespace, name).map_err(Rejected::Objects);
    let secret = get("secrets", secret_name)?.filter(|secret| !is_deleted(secret));
    let Some(secret) = secret else {
        return Err(Rejected::unbound("Token has been invalidated"));
    };
    if !data(&secret, TOKEN_KEY).is_some_and(|held| constant_time_eq(&held, token.as_bytes())) {
        return Err(Rejected::unbound("Token does not match server's copy"));
    }
    let Some(account) = get("serviceaccounts", name)? else {
        return Err(Rejected::unbound(format!("serviceaccounts {name:?} not found")));
    };
    if is_deleted(&account) {
        return Err(Rejected::unbound(format!(
            "ServiceAccount {namespace}/{name} has been deleted"
        )));
    }
    if uid(&account) != account_uid {
        return Err(Rejected::unbound(format!(
            "ServiceAccount UID ({}) does not match claim ({account_uid})",
            uid(&account)
        )));
    }
    let used_secret = Some((namespace.to_owned(), secret_name.to_owned()));
    if secret["metadata"]["labels"][INVALID_SINCE]
        .as_str()
        .is_some_and(|since| !since.is_empty())
    {
        let text = format!(
            "the token in secret {namespace}/{secret_name} for service account {namespace}/{name} has been marked \
             invalid. Use tokens from the TokenRequest API or manually created secret-based tokens, or remove the \
             '{INVALID_SINCE}' label from the secret to temporarily allow use of this token"
        );
        return Err(Rejected::Invalid {
            text,
            by_objects: true,
            used_secret,
        });
    }
    let mut accepted = Accepted {
        identity: service_account_identity(namespace, name, account_uid),
        used_secret,
        ..Accepted::default()
    };
    let referenced = account["secrets"].as_array().into_iter().flatten();
    let kind = if referenced.into_iter().any(|reference| reference["name"] == secret_name) {
        let warning = "Use tokens from the TokenRequest API or manually created secret-based tokens instead of \
                       auto-generated secret-based tokens.";
        accepted.warnings.push(warning.to_owned());
        "autogenerated"
    } else {
        "manual"
    };
    let key = format!("authentication.k8s.io/legacy-token-{kind}-secret");
    accepted.annotations.push((key, secret_name.to_owned()));
    Ok(accepted)
}

/// Returns true if `token` is a legacy token whose key is no longer the signing key of `issuer`.
pub fn is_outdated(issuer: &Issuer, token: &str) -> bool {
    let is_legacy =
        crate::keys::unverified(token).is_some_and(|claims| claims.get("iss").is_some_and(|name| name == ISSUER));
    let key_id = jsonwebtoken::decode_header(token).ok().and_then(|header| header.kid);
    is_legacy && key_id.is_some_and(|id| id != issuer.keys().signing_id())
}

//! The claims of a service account token.

use engenho_authz::authn::service_account_user;
use serde_json::{Value, json};

/// A reference to an object that a token is bound to. The UID excludes later objects of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reference {
    /// Name of the object.
    pub name: String,
    /// UID of the object, or empty if only the name is known.
    pub uid: String,
}

impl Reference {
    /// Returns a reference to `object`, from its metadata.
    pub fn to(object: &Value) -> Self {
        Self::of(&object["metadata"])
    }

    pub(super) fn read(claim: &Value) -> Option<Self> {
        claim.is_object().then(|| Self::of(claim))
    }

    fn of(value: &Value) -> Self {
        let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Self {
            name: text("name"),
            uid: text("uid"),
        }
    }

    fn claim(&self) -> Value {
        let mut claim = json!({});
        for (key, text) in [("name", &self.name), ("uid", &self.uid)] {
            if !text.is_empty() {
                claim[key] = text.as_str().into();
            }
        }
        claim
    }
}

/// The parameters of a new token.
#[derive(Debug, Clone)]
pub struct Grant<'a> {
    /// Namespace of the service account.
    pub namespace: &'a str,
    /// The service account.
    pub account: Reference,
    /// The token's audiences.
    pub audiences: &'a [String],
    /// The Pod that the token is bound to.
    pub pod: Option<Reference>,
    /// The Secret that the token is bound to.
    pub secret: Option<Reference>,
    /// The Node that the token is bound to or, for a pod-bound token, the pod's node.
    pub node: Option<Reference>,
    /// The current time in Unix seconds.
    pub now_s: i64,
    /// Lifetime in seconds.
    pub lifetime_s: i64,
    /// Age in seconds after which use of the token is reported as stale.
    pub warn_after_s: Option<i64>,
    /// The token ID (`jti`), a UUID.
    pub id: &'a str,
}

/// Builds the claims of a token.
pub(super) fn of(grant: &Grant<'_>, issuer: &str) -> Value {
    let mut private = json!({"namespace": grant.namespace, "serviceaccount": grant.account.claim()});
    for (kind, bound) in [("pod", &grant.pod), ("secret", &grant.secret), ("node", &grant.node)] {
        if let Some(bound) = bound {
            private[kind] = bound.claim();
        }
    }
    if let Some(after) = grant.warn_after_s {
        private["warnafter"] = grant.now_s.saturating_add(after).into();
    }
    json!({
        "aud": grant.audiences,
        "exp": grant.now_s.saturating_add(grant.lifetime_s),
        "iat": grant.now_s,
        "iss": issuer,
        "jti": grant.id,
        "kubernetes.io": private,
        "nbf": grant.now_s,
        "sub": service_account_user(grant.namespace, &grant.account.name),
    })
}

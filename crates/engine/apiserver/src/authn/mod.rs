//! The authenticator chain for bearer tokens: static, service account and bootstrap tokens, then OIDC and the webhook.

mod last_used;
mod objects;

use std::sync::Arc;

use engenho_authn::{Accepted, Rejected, bootstrap, common_audiences};

use self::objects::StoredObjects;
use crate::context::ServerState;
use crate::flowcontrol::shares::Share;
use crate::protocol::status::Status;
use crate::tokens::TokenError;

/// Rejection of a token by all authenticators.
pub(crate) struct Refused {
    /// Errors of the authenticators that recognised the token.
    reasons: Vec<String>,
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.review())
    }
}

impl Refused {
    /// Returns `status.error` of a TokenReview. It always starts with "invalid bearer token", because upstream tries
    /// its loopback token authenticator first.
    pub(crate) fn review(&self) -> String {
        let mut texts = vec!["invalid bearer token"];
        for reason in &self.reasons {
            if !texts.contains(&reason.as_str()) {
                texts.push(reason);
            }
        }
        match texts.as_slice() {
            [one] => (*one).to_owned(),
            _ => format!("[{}]", texts.join(", ")),
        }
    }
}

/// Returns the API server's own audiences (upstream's `--api-audiences`).
pub(crate) fn api_audiences(server: &ServerState) -> &[String] {
    server.deps.issuer.as_ref().map_or(&[], |issuer| &issuer.audiences)
}

/// Authenticates a bearer token. The order is upstream's: static tokens, service account tokens, bootstrap tokens, then
/// the external authenticators. A step that may wait for another server counts against the limit of `client`, so
/// invalid tokens never hold up a valid service account token.
pub(crate) async fn authenticate(
    server: &Arc<ServerState>,
    token: &str,
    wanted: &[String],
    client: &str,
) -> Result<Result<Accepted, Refused>, Status> {
    let mut reasons = Vec::new();
    let agnostic = common_audiences(api_audiences(server), wanted);
    // Tokens of audience-agnostic authenticators are valid for the API server's audiences.
    let for_api = !agnostic.is_empty() || wanted.is_empty();
    let mut found = None;
    if let Some(tokens) = &server.deps.tokens
        && for_api
    {
        found = collect_reason(tokens.authenticate(token, wanted).await, &mut reasons)?;
    }
    if found.is_none() {
        found = collect_reason(by_objects(server, token, wanted, for_api, client).await?, &mut reasons)?;
    }
    for tokens in &server.deps.further_tokens {
        if found.is_none() {
            let _share = begin_verification(server, client)?;
            found = collect_reason(tokens.authenticate(token, wanted).await, &mut reasons)?;
        }
    }
    let Some(mut accepted) = found else {
        return Ok(Err(Refused { reasons }));
    };
    if accepted.audiences.is_empty() {
        if !for_api {
            return Ok(Err(Refused { reasons }));
        }
        accepted.audiences = agnostic;
    }
    for (key, value) in &accepted.annotations {
        tracing::debug!(key, value, "authenticated bearer token");
    }
    if let Some((namespace, name)) = &accepted.used_secret {
        last_used::record(server, namespace, name).await;
    }
    accepted.identity = crate::protocol::identity::authenticated(accepted.identity);
    Ok(Ok(accepted))
}

fn begin_verification(server: &ServerState, client: &str) -> Result<Share, Status> {
    let share = server.verifications.try_take(Some(client), 1);
    share.ok_or_else(Status::too_many_requests)
}

fn collect_reason(result: Result<Accepted, TokenError>, reasons: &mut Vec<String>) -> Result<Option<Accepted>, Status> {
    match result {
        Ok(accepted) => Ok(Some(accepted)),
        Err(TokenError::Unknown) => Ok(None),
        Err(TokenError::Invalid { reason }) => {
            reasons.push(reason);
            Ok(None)
        }
        Err(TokenError::Unavailable { reason }) => Err(Status::unavailable(&reason)),
    }
}

/// Authenticates service account and bootstrap tokens, which depend on stored objects. If such an object invalidates
/// the token, the local replica may only be stale, so the check is repeated after a linearizable read.
async fn by_objects(
    server: &Arc<ServerState>,
    token: &str,
    wanted: &[String],
    for_api: bool,
    client: &str,
) -> Result<Result<Accepted, TokenError>, Status> {
    let look = || {
        let objects = StoredObjects::new(server);
        let now_s = (server.deps.clock.unix_ms() / 1000).cast_signed();
        let issued = match &server.deps.issuer {
            Some(issuer) => issuer.authenticate(token, wanted, now_s, &objects),
            None => Err(Rejected::Unknown),
        };
        match issued {
            Err(Rejected::Unknown) if for_api && !server.deps.options.without_bootstrap_tokens => {
                bootstrap::authenticate(token, now_s, &objects)
            }
            other => other,
        }
    };
    let mut result = look();
    if matches!(result, Err(Rejected::Invalid { by_objects: true, .. })) {
        let _share = begin_verification(server, client)?;
        if server.storage.linearize().await.is_ok() {
            result = look();
        }
    }
    Ok(match result {
        Ok(accepted) => Ok(accepted),
        Err(Rejected::Unknown) => Err(TokenError::Unknown),
        Err(Rejected::Invalid { text, used_secret, .. }) => {
            if let Some((namespace, name)) = used_secret {
                last_used::record(server, &namespace, &name).await;
            }
            Err(TokenError::Invalid { reason: text })
        }
        Err(Rejected::Objects(status)) => return Err(status),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_review_error_lists_each_reason_once() {
        let refused = |reasons: &[&str]| {
            let reasons = reasons.iter().map(|r| (*r).to_owned()).collect();
            Refused { reasons }.review()
        };
        assert_eq!(refused(&[]), "invalid bearer token");
        assert_eq!(refused(&["invalid bearer token"]), "invalid bearer token");
        assert_eq!(refused(&["gone", "gone"]), "[invalid bearer token, gone]");
    }
}

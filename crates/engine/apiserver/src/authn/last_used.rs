//! Tracking of legacy service account tokens: the `kubernetes.io/legacy-token-last-used` label of their Secrets.

use std::sync::Arc;

use engenho_apimachinery::token_secret::LAST_USED;
use engenho_authn::Objects as _;
use http::{Method, Request, header};
use serde_json::{Value, json};

use super::objects::StoredObjects;
use crate::authorizer::Identity;
use crate::base::times;
use crate::context::ServerState;
use crate::protocol::body;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the user that writes the label.
fn writer() -> Identity {
    Identity {
        user: "system:apiserver".into(),
        groups: vec![engenho_authz::GROUP_MASTERS.into()],
        ..Identity::default()
    }
}

/// Formats a time as a date, `2006-01-02`.
fn day(unix_ms: u64) -> String {
    times::seconds(unix_ms).chars().take(10).collect()
}

/// Returns the new value of the label; `None` if the label is up to date.
fn due(secret: &Value, now_ms: u64) -> Option<String> {
    let (today, tomorrow) = (day(now_ms), day(now_ms.saturating_add(DAY_MS)));
    let current = secret["metadata"]["labels"][LAST_USED].as_str();
    // Another member's clock may be a day ahead.
    (current != Some(&today) && current != Some(&tomorrow)).then_some(today)
}

/// Labels the Secret with today's date. A failure does not affect the request.
pub(super) async fn record(server: &Arc<ServerState>, namespace: &str, name: &str) {
    let Ok(Some(secret)) = StoredObjects::new(server).get("secrets", namespace, name) else {
        return;
    };
    let Some(today) = due(&secret, server.deps.clock.unix_ms()) else {
        return;
    };
    let patch = json!({
        "metadata": {"uid": secret["metadata"]["uid"], "labels": {LAST_USED: today}},
    });
    let request = Request::builder()
        .method(Method::PATCH)
        .uri(format!("/api/v1/namespaces/{namespace}/secrets/{name}"))
        .header(header::CONTENT_TYPE, "application/merge-patch+json")
        .header(header::USER_AGENT, "kube-apiserver")
        .body(body::full(patch.to_string()));
    let Ok(mut request) = request else { return };
    request.extensions_mut().insert(writer());
    let response = (server.loopback)(server, request).await;
    if !response.status().is_success() {
        tracing::warn!(namespace, name, status = %response.status(), "failed to update last-used label of service account token Secret");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_used_label_is_updated_once_a_day() {
        let at = 1_700_000_000_000; // 2023-11-14
        let secret = |day: &str| json!({"metadata": {"labels": {LAST_USED: day}}});
        assert_eq!(due(&json!({}), at).as_deref(), Some("2023-11-14"));
        assert_eq!(due(&secret("2023-11-13"), at).as_deref(), Some("2023-11-14"));
        assert_eq!(due(&secret("2023-11-14"), at), None);
        assert_eq!(due(&secret("2023-11-15"), at), None);
    }
}

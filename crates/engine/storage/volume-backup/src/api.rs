//! Bounded Kubernetes API requests, and Events on claims.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_client::{Client, Kind};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Event;
use serde_json::json;

use crate::ClaimName;

const REQUEST_DEADLINE: Duration = Duration::from_secs(15);
const MESSAGE_BYTES_MAX: usize = 400;

/// Awaits a request for a limited time. `action` completes "failed to".
pub(crate) fn call<'a, T: Send + 'a>(
    action: &'static str,
    request: impl Future<Output = engenho_client::Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<T>> {
    let timed = tokio::time::timeout(REQUEST_DEADLINE, request);
    Box::pin(timed.map(move |result| {
        let result = result.with_context(|| format!("failed to {action} in time: check `engenho status`"))?;
        match result {
            Err(error) if error.code() == Some(503) => {
                bail!("failed to {action} ({error}): run `engenho status`, and try again once the cluster has a quorum")
            }
            result => result.with_context(|| format!("failed to {action}")),
        }
    }))
}

/// Returns the start of a text, without control characters.
pub(crate) fn shorten(text: &str) -> String {
    foundation::escape::clean(text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].trim())
}

/// Recorder of the Events of one claim.
pub(crate) struct ClaimEvents<'a> {
    pub client: &'a Client,
    pub node: &'a str,
    pub claim: &'a ClaimName,
    pub uid: &'a str,
}

impl ClaimEvents<'_> {
    /// Creates an Event. A failure is only logged.
    pub(crate) async fn record(&self, kind: &str, reason: &str, message: &str) {
        let ClaimName { namespace, name } = self.claim;
        let now = jiff::Timestamp::now().to_string();
        let event = json!({
            "metadata": {"generateName": "volume-backup-", "namespace": namespace},
            "involvedObject": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": namespace, "name": name, "uid": self.uid,
            },
            "type": kind, "reason": reason, "message": shorten(message),
            "source": {"component": "volume-backup", "host": self.node},
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        });
        let create = async {
            let event = Event::from_exact_json(&serde_json::to_vec(&event)?)?;
            call("create an Event", self.client.namespaced(namespace).create(&event)).await
        };
        if let Err(error) = create.await {
            tracing::warn!(claim = %self.claim, reason, error = %format!("{error:#}"), "failed to record an Event");
        }
    }
}

//! Client of the kubelet's `/stats/summary`. Responses are cached briefly and shared between requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::items;
use futures_util::future::BoxFuture;
use http::{Request, StatusCode};
use serde_json::Value;

use crate::context::ServerState;
use crate::handlers::proxy;
use crate::outbound::{Call, OutboundError, call};
use crate::protocol::status::Status;
use crate::resource_metrics::{Usage, UsageError};

/// Timeout of the request to one kubelet.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a summary, enough for 1,000 pods.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const PATH: &str = "/stats/summary?only_cpu_and_memory=true";

/// Failure to fetch a node's summary.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{}", .0.message)]
    Node(Status),
    #[error("the node's Ready condition is Unknown")]
    Silent,
    #[error(transparent)]
    Outbound(#[from] OutboundError),
    #[error("the kubelet responded with {0}")]
    Refused(StatusCode),
    #[error(transparent)]
    Summary(#[from] UsageError),
}

/// Returns the usage of each node that responds in time, by node name.
pub(super) async fn usages(server: &Arc<ServerState>, nodes: BTreeSet<String>) -> BTreeMap<String, Arc<Usage>> {
    let shared = Arc::clone(server);
    let fetch = move |node: String| -> BoxFuture<'static, Option<Usage>> {
        let server = Arc::clone(&shared);
        Box::pin(async move {
            match summary(&server, &node).await {
                Ok(usage) => Some(usage),
                Err(error) => {
                    tracing::debug!(node, %error, "failed to fetch the node's stats summary");
                    None
                }
            }
        })
    };
    server.usages.of(nodes, &fetch).await
}

async fn summary(server: &ServerState, name: &str) -> Result<Usage, FetchError> {
    let outbound = server.deps.outbound.as_ref().ok_or(OutboundError::Disabled)?;
    let node = proxy::stored_node(server, name).map_err(FetchError::Node)?;
    if is_silent(&node) {
        return Err(FetchError::Silent);
    }
    let to = proxy::kubelet_of(server, name, &node).map_err(FetchError::Node)?;
    let request = Request::get(PATH).body(Bytes::new());
    let request = request.map_err(|error| OutboundError::Broken {
        reason: error.to_string(),
    })?;
    let outgoing = Call {
        to: &to,
        request,
        timeout: NODE_TIMEOUT,
        response_bytes_max: RESPONSE_BYTES_MAX,
    };
    let response = call(&**outbound, outgoing).await?;
    if !response.status().is_success() {
        return Err(FetchError::Refused(response.status()));
    }
    Ok(Usage::read(response.body())?)
}

/// Returns whether the node's Ready condition is Unknown, in which case a request would only time out.
fn is_silent(node: &Value) -> bool {
    let mut conditions = items(&node["status"]["conditions"]).iter();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "Unknown")
}

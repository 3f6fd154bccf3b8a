//! Asks the agents of nodes what they use: each once for all requests of a short time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::items;
use engenho_metrics::{Usage, UsageError};
use futures_util::future::BoxFuture;
use http::{Request, StatusCode};
use serde_json::Value;

use crate::context::ServerState;
use crate::handlers::proxy;
use crate::outbound::{Call, OutboundError, call};
use crate::protocol::status::Status;

/// How long a node may take.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest answer. A thousand pods need less.
const ANSWER_BYTES_MAX: usize = 16 << 20;
const PATH: &str = "/stats/summary?only_cpu_and_memory=true";

/// Why a node tells nothing.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error("{}", .0.message)]
    Node(Status),
    #[error("it gives no sign of life")]
    Silent,
    #[error(transparent)]
    Outbound(#[from] OutboundError),
    #[error("its agent answers {0}")]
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

async fn summary(server: &ServerState, name: &str) -> Result<Usage, AskError> {
    let outbound = server.deps.outbound.as_ref().ok_or(OutboundError::Disabled)?;
    let node = proxy::stored_node(server, name).map_err(AskError::Node)?;
    if is_silent(&node) {
        return Err(AskError::Silent);
    }
    let to = proxy::kubelet_of(server, name, &node).map_err(AskError::Node)?;
    let request = Request::get(PATH).body(Bytes::new());
    let request = request.map_err(|error| OutboundError::Broken {
        reason: error.to_string(),
    })?;
    let asked = Call {
        to: &to,
        request,
        timeout: NODE_TIMEOUT,
        answer_bytes_max: ANSWER_BYTES_MAX,
    };
    let answer = call(&**outbound, asked).await?;
    if !answer.status().is_success() {
        return Err(AskError::Refused(answer.status()));
    }
    Ok(Usage::read(answer.body())?)
}

/// Whether nobody has heard of a node for a while: asking it would only take time.
fn is_silent(node: &Value) -> bool {
    let mut conditions = items(&node["status"]["conditions"]).iter();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "Unknown")
}

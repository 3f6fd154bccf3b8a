//! Heartbeats over one long-lived AppendEntries stream per follower.
//!
//! openraft opens a stream for each heartbeat. As a new gRPC call, that costs both sides several tasks and packets.

use futures_util::StreamExt;
use openraft::errors::{NetworkError, RPCError};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::network::{AppendResponses, PeerNetwork};
use super::types::TypeConfig;

type C = TypeConfig;

/// Response metadata of a follower that counts every request of a stream as contact with its leader. Older builds
/// count only the start of the stream, so each of their heartbeats needs a new one.
pub(super) const REUSABLE_KEY: &str = "engenho-reusable";

#[derive(Debug, thiserror::Error)]
#[error("the follower closed the heartbeat stream")]
struct Closed;

/// A stream whose requests have all been answered.
struct IdleStream {
    /// `None` if the stream is only kept so that it ends cleanly. HTTP/2 servers limit the rate of resets.
    requests: Option<mpsc::Sender<AppendEntriesRequest<C>>>,
    responses: AppendResponses,
}

/// The heartbeat stream to one follower.
#[derive(Default)]
pub(super) struct Heartbeats(parking_lot::Mutex<Option<IdleStream>>);

impl Heartbeats {
    /// Sends one heartbeat. If the call is cancelled, the stream is dropped, so that a late response never counts for
    /// a later heartbeat.
    pub async fn send(
        &self,
        peer: &mut PeerNetwork,
        request: AppendEntriesRequest<C>,
        option: &RPCOption,
    ) -> Result<StreamAppendResult<C>, RPCError<C>> {
        let idle = self.0.lock().take();
        // The follower may have restarted since the last heartbeat, so a failure here is retried on a new stream.
        if let Some(mut stream) = idle
            && let Some(requests) = &stream.requests
            && requests.try_send(request.clone()).is_ok()
            && let Some(Ok(result)) = stream.responses.next().await
        {
            *self.0.lock() = result.is_ok().then_some(stream);
            return Ok(result);
        }
        let (requests, later) = mpsc::channel(1);
        let input = tokio_stream::once(request).chain(ReceiverStream::new(later));
        let (mut responses, is_reusable) = peer.open_append(input, option).await?;
        let result = responses.next().await.ok_or_else(|| NetworkError::new(&Closed))??;
        let requests = (is_reusable && result.is_ok()).then_some(requests);
        *self.0.lock() = Some(IdleStream { requests, responses });
        Ok(result)
    }
}

//! Calls over the mesh's heartbeats: one packet each way, and no stream, task or retransmission.
//!
//! The only response is success. A caller that gets none repeats its request over gRPC, and so learns the reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_mesh::Mesh;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::raft::codec;

/// Maximum number of requests in progress. Further ones are dropped.
const SERVING_MAX: usize = 4;

/// Variants are numbered by position, so a new one goes last.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Message {
    Request { number: u64, body: Bytes },
    Success { number: u64 },
}

/// Error of [`HeartbeatCalls::call`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeartbeatError {
    #[error("the link carries no heartbeats")]
    Unsupported,
    #[error("the peer did not confirm the heartbeat in time")]
    Unconfirmed,
}

/// The client and the server of these calls.
pub(crate) struct HeartbeatCalls {
    mesh: Arc<dyn Mesh>,
    sent: AtomicU64,
    /// The calls in progress, by peer and number.
    waiting: Mutex<BTreeMap<(MemberId, u64), oneshot::Sender<()>>>,
}

impl HeartbeatCalls {
    pub(super) fn new(mesh: Arc<dyn Mesh>) -> Self {
        Self {
            mesh,
            sent: AtomicU64::new(0),
            waiting: Mutex::default(),
        }
    }

    /// Sends one request, and waits for its own response. Cancel-safe.
    pub(crate) async fn call(&self, peer: MemberId, body: Bytes, timeout: Duration) -> Result<(), HeartbeatError> {
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            waiting.retain(|_, caller| !caller.is_closed());
            waiting.insert((peer, number), sender);
        }
        if !self.send(peer, &Message::Request { number, body }) {
            return Err(HeartbeatError::Unsupported);
        }
        match tokio::time::timeout(timeout, response).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(HeartbeatError::Unconfirmed),
        }
    }

    fn send(&self, peer: MemberId, message: &Message) -> bool {
        self.mesh.heartbeat_send(peer, &codec::encode(message))
    }

    /// Passes responses to their callers and requests to `handle`, whose result is `Some` on success. Returns when the
    /// mesh has no more.
    pub(crate) async fn serve<F: Future<Output = Option<()>>>(&self, handle: impl Fn(MemberId, Bytes) -> F) {
        let mut serving = FuturesUnordered::new();
        loop {
            let received = tokio::select! {
                biased;
                Some(()) = serving.next() => continue,
                received = self.mesh.heartbeat_recv() => received,
            };
            let Some((peer, raw)) = received else { return };
            match codec::decode("heartbeat", &raw) {
                Ok(Message::Request { number, body }) if serving.len() < SERVING_MAX => {
                    let handling = handle(peer, body);
                    serving.push(async move {
                        if handling.await.is_some() {
                            self.send(peer, &Message::Success { number });
                        }
                    });
                }
                Ok(Message::Success { number }) => {
                    if let Some(caller) = self.waiting.lock().remove(&(peer, number)) {
                        let _ = caller.send(());
                    }
                }
                Ok(Message::Request { .. }) | Err(_) => {}
            }
        }
    }
}

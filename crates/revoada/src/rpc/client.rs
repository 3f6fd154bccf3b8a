//! The gRPC client: one multiplexed HTTP/2 session per peer and kind of traffic, opened on first use.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_mesh::{Mesh, MeshError, Refusal, StreamClass};
use tonic::transport::{Channel, Endpoint, Uri};

use super::pb::peer_client::PeerClient;
use super::pb::raft_client::RaftClient;
use super::{HeartbeatCalls, MESSAGE_BYTES_MAX};

/// Error of an RPC to a peer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RpcError {
    /// The peer could not be reached. Nothing was sent.
    #[error("{peer} cannot be reached: {message}")]
    Unreachable {
        /// The peer's short id.
        peer: String,
        /// The transport error.
        message: String,
        /// The refusal code, if the peer refused the connection.
        refusal: Option<Refusal>,
    },
    /// The call timed out, and may have taken effect.
    #[error("{peer} did not answer within {waited_ms} ms")]
    Timeout {
        /// The peer's short id.
        peer: String,
        /// Time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The peer returned an error status.
    #[error("{peer} answered {code}: {message}")]
    Refused {
        /// The peer's short id.
        peer: String,
        /// gRPC status code.
        code: String,
        /// gRPC status message.
        message: String,
    },
}

/// Cheap client handle. All clones share the sessions.
#[derive(Clone)]
pub(crate) struct RpcClient {
    shared: Arc<Shared>,
}

struct Shared {
    mesh: Arc<dyn Mesh>,
    sessions: Mutex<HashMap<(MemberId, StreamClass), Session>>,
    heartbeats: HeartbeatCalls,
}

struct Session {
    channel: Channel,
    /// The [flag](revoada_mesh::MeshStream::draining) of the channel's current stream.
    is_draining: Arc<Mutex<Option<Arc<AtomicBool>>>>,
}

impl Session {
    fn new(mesh: &Arc<dyn Mesh>, peer: MemberId, class: StreamClass) -> Self {
        let mesh = Arc::clone(mesh);
        let is_draining = Arc::new(Mutex::new(None));
        let current = Arc::clone(&is_draining);
        let connector = tower::service_fn(move |_: Uri| {
            let mesh = Arc::clone(&mesh);
            let current = Arc::clone(&current);
            async move {
                let stream = mesh.open(peer, class).await.map_err(std::io::Error::other)?;
                *current.lock() = stream.draining();
                std::io::Result::Ok(TokioIo::new(stream))
            }
        });
        let channel = Endpoint::from_static("http://member.mesh")
            .initial_stream_window_size(1024 * 1024)
            .initial_connection_window_size(4 * 1024 * 1024)
            .connect_with_connector_lazy(connector);
        Self { channel, is_draining }
    }

    fn is_draining(&self) -> bool {
        let flag = self.is_draining.lock();
        flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))
    }
}

impl RpcClient {
    /// Creates a client that calls over `mesh`.
    pub(crate) fn new(mesh: Arc<dyn Mesh>) -> Self {
        Self {
            shared: Arc::new(Shared {
                heartbeats: HeartbeatCalls::new(Arc::clone(&mesh)),
                mesh,
                sessions: Mutex::default(),
            }),
        }
    }

    /// Returns a client for a peer's `Raft` service. Snapshots use a separate stream class, so that they never delay a
    /// heartbeat.
    pub(crate) fn raft(&self, peer: MemberId, class: StreamClass) -> RaftClient<Channel> {
        RaftClient::new(self.session(peer, class))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns a client for a peer's `Peer` service.
    pub(crate) fn peer(&self, peer: MemberId) -> PeerClient<Channel> {
        PeerClient::new(self.session(peer, StreamClass::Rpc))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns the calls that bypass gRPC.
    pub(crate) fn heartbeats(&self) -> &HeartbeatCalls {
        &self.shared.heartbeats
    }

    /// Drops the sessions of members that are no longer admitted.
    pub(crate) fn retain(&self, keep: impl Fn(&MemberId) -> bool) {
        self.shared.sessions.lock().retain(|(peer, _), _| keep(peer));
    }

    /// A session on a draining connection is replaced. It ends with its last call, and so lets that connection close.
    fn session(&self, peer: MemberId, class: StreamClass) -> Channel {
        let new = || Session::new(&self.shared.mesh, peer, class);
        let mut sessions = self.shared.sessions.lock();
        let session = sessions.entry((peer, class)).or_insert_with(new);
        if session.is_draining() {
            *session = new();
        }
        session.channel.clone()
    }
}

/// Runs one unary call with a timeout, and adds the peer to its error.
pub(crate) async fn call<T>(
    peer: MemberId,
    deadline: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(from_status(peer, &status)),
        Err(_) => Err(RpcError::Timeout {
            peer: peer.short(),
            waited_ms: deadline.as_millis() as u64,
        }),
    }
}

/// Converts a gRPC status, distinguishing a call that was never sent from one that failed.
pub(crate) fn from_status(peer: MemberId, status: &tonic::Status) -> RpcError {
    let message = match std::error::Error::source(status) {
        Some(source) => format!("{}: {source}", status.message()),
        None => status.message().to_owned(),
    };
    match connect_error(status) {
        Some(refusal) if status.code() == tonic::Code::Unavailable => RpcError::Unreachable {
            peer: peer.short(),
            message,
            refusal,
        },
        _ => RpcError::Refused {
            peer: peer.short(),
            code: format!("{:?}", status.code()),
            message,
        },
    }
}

/// Returns `Some` if no stream to the peer could be opened, with the peer's refusal code if there is one. tonic wraps
/// the connector's error in several layers.
fn connect_error(status: &tonic::Status) -> Option<Option<Refusal>> {
    let mut next = std::error::Error::source(status);
    while let Some(error) = next {
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        let mesh = error
            .downcast_ref::<MeshError>()
            .or_else(|| inner.and_then(|inner| inner.downcast_ref()));
        if let Some(mesh) = mesh {
            return Some(mesh.refusal());
        }
        next = error.source();
    }
    None
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::Bytes;
    use revoada_mesh::{IncomingStream, MeshStream, PeerStatus};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::rpc::pb::CallRequest;

    /// A mesh whose peers never answer. It keeps the flag and the far end of each stream.
    #[derive(Default)]
    struct SilentMesh(Mutex<Vec<(Arc<AtomicBool>, DuplexStream)>>);

    #[async_trait::async_trait]
    impl Mesh for SilentMesh {
        fn me(&self) -> MemberId {
            MemberId([1; 32])
        }

        async fn open(&self, _: MemberId, _: StreamClass) -> Result<MeshStream, MeshError> {
            let (near, far) = tokio::io::duplex(1 << 16);
            let is_draining = Arc::default();
            self.0.lock().push((Arc::clone(&is_draining), far));
            Ok(MeshStream::new(near).with_draining(is_draining))
        }

        async fn accept(&self) -> Option<IncomingStream> {
            None
        }

        async fn gossip_send(&self, _: MemberId, _: Bytes) -> Result<(), MeshError> {
            Ok(())
        }

        async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
            None
        }

        fn peers(&self) -> Vec<PeerStatus> {
            Vec::new()
        }

        fn update_addresses(&self, _: MemberId, _: Vec<SocketAddr>) {}

        fn reset_backoff(&self, _: MemberId) {}
    }

    #[tokio::test(start_paused = true)]
    async fn new_calls_leave_a_draining_connection() {
        let mesh = Arc::new(SilentMesh::default());
        let client = RpcClient::new(mesh.clone());
        let peer = MemberId([2; 32]);
        let streams_after_call = async || {
            let mut service = client.peer(peer);
            let result = call(peer, Duration::from_secs(1), service.call(CallRequest::default())).await;
            assert!(matches!(result, Err(RpcError::Timeout { .. })), "{result:?}");
            mesh.0.lock().len()
        };
        assert_eq!([streams_after_call().await, streams_after_call().await], [1, 1]);
        mesh.0.lock()[0].0.store(true, Ordering::Relaxed);
        assert_eq!([streams_after_call().await, streams_after_call().await], [2, 2]);
    }
}

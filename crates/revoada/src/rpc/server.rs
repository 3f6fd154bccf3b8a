//! The gRPC server: tonic over streams that the mesh has accepted.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use foundation::task::{self, Task};
use revoada_core::MemberId;
use revoada_mesh::MeshStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use super::MESSAGE_BYTES_MAX;
use super::pb::join_server::{Join, JoinServer};
use super::pb::peer_server::{Peer, PeerServer};
use super::pb::raft_server::{Raft, RaftServer};

/// Maximum number of streams queued for the server. Beyond it the mesh's accept loop waits.
const BACKLOG: usize = 64;

/// Maximum number of concurrent calls in one HTTP/2 session.
const CALLS_MAX: u32 = 1024;

/// Task name of the server for members.
pub(crate) const MESH_SERVER: &str = "mesh gRPC server";

/// Task name of the server for joining members.
pub(crate) const JOIN_SERVER: &str = "join gRPC server";

/// The caller of an RPC: the connection's authenticated key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RpcPeer(pub MemberId);

/// The caller of a join RPC: a key that has proved possession but is not admitted, and its address.
#[derive(Debug, Clone, Copy)]
pub struct JoinPeer {
    /// Key of the joining member.
    pub member: MemberId,
    /// The source address.
    pub remote: SocketAddr,
}

/// A stream with the identity of its peer.
pub struct PeerStream<P> {
    stream: MeshStream,
    peer: P,
}

impl<P> PeerStream<P> {
    /// Pairs a stream with its caller.
    pub fn new(stream: MeshStream, peer: P) -> Self {
        Self { stream, peer }
    }
}

impl<P: Clone + Send + Sync + 'static> Connected for PeerStream<P> {
    type ConnectInfo = P;

    fn connect_info(&self) -> P {
        self.peer.clone()
    }
}

impl<P: Unpin> AsyncRead for PeerStream<P> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<P: Unpin> AsyncWrite for PeerStream<P> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Returns the server for members: the sender for its streams, and its task. `raft_gate` authorizes each call to `raft`.
pub(crate) fn mesh_server<R: Raft, P: Peer>(
    raft: R,
    raft_gate: impl tonic::service::Interceptor + Clone + Send + Sync + 'static,
    peer: P,
    stop: CancellationToken,
) -> (mpsc::Sender<PeerStream<RpcPeer>>, Task<()>) {
    let (tx, rx) = mpsc::channel(BACKLOG);
    let router = member_builder()
        .add_service(tonic::service::interceptor::InterceptedService::new(
            RaftServer::new(raft)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
            raft_gate,
        ))
        .add_service(
            PeerServer::new(peer)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        );
    (tx, task::critical(MESH_SERVER, serve(router, rx, stop)))
}

/// Returns the server for joining members, which offers only the join service.
pub(crate) fn join_server<J: Join>(join: J, stop: CancellationToken) -> (mpsc::Sender<PeerStream<JoinPeer>>, Task<()>) {
    let (tx, rx) = mpsc::channel(BACKLOG);
    let router = builder().add_service(JoinServer::new(join).max_encoding_message_size(MESSAGE_BYTES_MAX));
    (tx, task::critical(JOIN_SERVER, serve(router, rx, stop)))
}

fn builder() -> Server {
    Server::builder()
        .initial_stream_window_size(1024 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024)
        .max_concurrent_streams(CALLS_MAX)
}

/// While this member is slow or paused, a peer may cancel all its calls before they are read. By default, h2 takes more
/// than 20 for a rapid reset attack and ends the session, which also fails the calls in progress.
fn member_builder() -> Server {
    builder().http2_max_pending_accept_reset_streams(Some(CALLS_MAX as usize))
}

async fn serve<P: Clone + Send + Sync + Unpin + 'static>(
    router: tonic::transport::server::Router,
    streams: mpsc::Receiver<PeerStream<P>>,
    stop: CancellationToken,
) {
    use tokio_stream::StreamExt;
    let incoming = ReceiverStream::new(streams).map(Ok::<_, io::Error>);
    if let Err(error) = router
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
        .await
    {
        tracing::error!(%error, "mesh gRPC server failed");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tonic::codegen::http;
    use tonic::service::Routes;

    use super::*;

    /// Cancels `cancelled` calls before the server reads anything, and returns the result of the next call.
    async fn call_after_cancelling(mut server: Server, cancelled: u32) -> Result<http::StatusCode, h2::Error> {
        let (near, far) = tokio::io::duplex(1 << 20);
        let (client, connection) = h2::client::handshake(near).await?;
        let _connection = task::isolated("client", connection).spawn();
        let call = || {
            let request = http::Request::post("http://member.mesh/call").body(()).unwrap();
            client.clone().send_request(request, true).unwrap()
        };
        // Paused time advances only once the client has written its frames.
        let flush = || tokio::time::sleep(Duration::from_millis(1));
        let calls: Vec<_> = (0..cancelled).map(|_| call()).collect();
        flush().await;
        drop(calls);
        flush().await;
        let (response, _) = call();
        flush().await;

        let (streams, accepted) = mpsc::channel(1);
        assert!(streams.try_send(PeerStream::new(MeshStream::new(far), ())).is_ok());
        tokio::select! {
            response = response => Ok(response?.status()),
            () = serve(server.add_routes(Routes::default()), accepted, CancellationToken::new()) => {
                panic!("the server stopped")
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn member_keeps_its_session_after_cancelling_all_calls() {
        let status = call_after_cancelling(member_builder(), CALLS_MAX).await.unwrap();
        assert_eq!(status, http::StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn joining_peer_loses_its_session_after_cancelling_many_calls() {
        let error = call_after_cancelling(builder(), 100).await.unwrap_err();
        assert_eq!(error.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM), "{error}");
    }
}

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

/// Task name of the server for members.
pub const MESH_SERVER: &str = "mesh gRPC server";

/// Task name of the server for joining members.
pub const JOIN_SERVER: &str = "join gRPC server";

/// The caller of an RPC: the connection's authenticated key.
#[derive(Debug, Clone, Copy)]
pub struct RpcPeer(pub MemberId);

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
pub fn mesh_server<R: Raft, P: Peer>(
    raft: R,
    raft_gate: impl tonic::service::Interceptor + Clone + Send + Sync + 'static,
    peer: P,
    stop: CancellationToken,
) -> (mpsc::Sender<PeerStream<RpcPeer>>, Task<()>) {
    let (tx, rx) = mpsc::channel(BACKLOG);
    let router = builder()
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
pub fn join_server<J: Join>(join: J, stop: CancellationToken) -> (mpsc::Sender<PeerStream<JoinPeer>>, Task<()>) {
    let (tx, rx) = mpsc::channel(BACKLOG);
    let router = builder().add_service(JoinServer::new(join).max_encoding_message_size(MESSAGE_BYTES_MAX));
    (tx, task::critical(JOIN_SERVER, serve(router, rx, stop)))
}

fn builder() -> Server {
    Server::builder()
        .initial_stream_window_size(1024 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024)
        .max_concurrent_streams(1024)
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

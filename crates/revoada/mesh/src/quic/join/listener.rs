//! The listener of a machine without a cluster, which waits for a member or for the other holders of its join secret.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foundation::Wait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{Endpoint, Incoming, TokioRuntime, VarInt};
use revoada_core::MemberId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{IncomingJoin, JoinStream, RateLimit, serve_join};
use crate::error::BindError;
use crate::identity::Identity;
use crate::quic::dial::DIAL_DEADLINE;
use crate::quic::tls::{ALPN_JOIN, Tls, peer_of, protocol_of};
use crate::quic::{MeshLimits, transport};
use crate::stream::MeshStream;

/// Maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 16;

/// Maximum number of concurrent connections of [`JoinListener::serve`].
const CONNECTIONS_MAX: usize = 256;

/// Time for which closing waits until the port is free.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// Accepts the connections of [`connect_join`](super::connect_join) on the port that the mesh will use.
#[derive(Debug)]
pub struct JoinListener {
    endpoint: Endpoint,
    local: SocketAddr,
}

impl JoinListener {
    /// Binds the port. Must be called within a tokio runtime.
    pub fn bind(identity: &Identity, address: SocketAddr) -> Result<Self, BindError> {
        let failed = |source| BindError::from_io(address, source);
        let server = transport::server_config(&Tls::new(identity)?, &MeshLimits::default())?;
        let (config, socket) = (transport::endpoint_config(identity)?, transport::bind(address)?);
        let local = socket.local_addr().map_err(failed)?;
        let endpoint = Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime)).map_err(failed)?;
        Ok(Self { endpoint, local })
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the next join stream of `caller`, and turns away all other keys. The caller must apply a timeout.
    pub async fn accept(&self, caller: MemberId) -> Option<MeshStream> {
        let mut handshakes = FuturesUnordered::new();
        loop {
            tokio::select! {
                incoming = self.endpoint.accept(), if handshakes.len() < HANDSHAKES_MAX => {
                    handshakes.push(tokio::time::timeout(DIAL_DEADLINE, stream_of(incoming?, caller)));
                }
                Some(ended) = handshakes.next() => if let Ok(Some(stream)) = ended {
                    return Some(stream);
                },
            }
        }
    }

    /// Passes the join streams of all keys to `joins`, at the rate that the mesh allows. Runs until it is dropped.
    pub async fn serve(&self, joins: mpsc::Sender<IncomingJoin>) {
        let limits = MeshLimits::default();
        let rate = parking_lot::Mutex::new(RateLimit::new(limits.join_burst, limits.joins_per_second));
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(incoming) = self.endpoint.accept(), if connections.len() < CONNECTIONS_MAX => {
                    connections.push(pass_on(incoming, &rate, joins.clone()));
                }
                Some(_) = connections.next() => {}
                else => return,
            }
        }
    }

    /// Closes all connections, and waits until the port can be bound again.
    pub async fn close(self) {
        let Self { endpoint, local } = self;
        endpoint.close(VarInt::from_u32(0), b"done");
        drop(endpoint);
        // quinn's tasks hold the socket until the connections have drained. The next bind reports a timeout here.
        let freed = Wait::new("the mesh port", CLOSE_DEADLINE);
        let _ = freed.until_true(|| transport::bind(local).is_ok()).await;
    }
}

async fn pass_on(
    incoming: Incoming,
    rate: &parking_lot::Mutex<RateLimit>,
    joins: mpsc::Sender<IncomingJoin>,
) -> Option<()> {
    let connection = tokio::time::timeout(DIAL_DEADLINE, incoming).await.ok()?.ok()?;
    let (peer, source) = (peer_of(&connection)?, connection.remote_address().ip());
    if protocol_of(&connection)? != ALPN_JOIN || !rate.lock().allow(source, Instant::now()) {
        return None;
    }
    serve_join(connection, peer, joins).await.ok()
}

async fn stream_of(incoming: Incoming, caller: MemberId) -> Option<MeshStream> {
    let connection = incoming.await.ok()?;
    if peer_of(&connection)? != caller || protocol_of(&connection)? != ALPN_JOIN {
        return None;
    }
    let (send, recv) = connection.accept_bi().await.ok()?;
    Some(MeshStream::new(JoinStream::new(connection, send, recv, true)))
}

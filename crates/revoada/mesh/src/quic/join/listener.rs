//! The listener of a joining member that cannot reach the cluster, and waits for a member to dial it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foundation::Wait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{Endpoint, Incoming, TokioRuntime, VarInt};
use revoada_core::MemberId;

use super::JoinStream;
use crate::error::BindError;
use crate::identity::Identity;
use crate::quic::dial::DIAL_DEADLINE;
use crate::quic::tls::{ALPN_JOIN, Tls, peer_of, protocol_of};
use crate::quic::{MeshLimits, transport};
use crate::stream::MeshStream;

/// Maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 16;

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

async fn stream_of(incoming: Incoming, caller: MemberId) -> Option<MeshStream> {
    let connection = incoming.await.ok()?;
    if peer_of(&connection)? != caller || protocol_of(&connection)? != ALPN_JOIN {
        return None;
    }
    let (send, recv) = connection.accept_bi().await.ok()?;
    Some(MeshStream::new(JoinStream::new(connection, send, recv, true)))
}

//! The dialler of a joining member, and the listener of one that waits with a join secret.

use std::net::{Ipv4Addr, SocketAddr};

use async_trait::async_trait;
use revoada::JoinDialer;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;
use revoada_mesh::{IncomingJoin, MeshStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use turmoil::net::{TcpListener, TcpStream};

use super::{HANDSHAKE_DEADLINE, HandshakeRequest, HandshakeResponse, pump, read_frame, write_frame};

/// Passes join streams to `joins` until it is dropped. Returns only if the port cannot be bound.
pub(crate) async fn serve_greetings(me: MemberId, port: u16, joins: mpsc::Sender<IncomingJoin>) -> std::io::Error {
    let listener = match TcpListener::bind(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port)).await {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    loop {
        let Ok((mut stream, remote)) = listener.accept().await else {
            continue;
        };
        let joins = joins.clone();
        tokio::spawn(tokio::time::timeout(HANDSHAKE_DEADLINE, async move {
            if let Ok(HandshakeRequest::Join { from: peer }) = read_frame(&mut stream).await
                && write_frame(&mut stream, &HandshakeResponse::Join { me }).await.is_ok()
            {
                let stream = pump(stream, CancellationToken::new());
                let _ = joins.try_send(IncomingJoin { peer, remote, stream });
            }
        }));
    }
}

/// `JoinDialer` over simulated TCP.
pub(crate) struct SimJoinDialer;

#[async_trait]
impl JoinDialer for SimJoinDialer {
    async fn dial(&self, address: &str, key: &SecretKey) -> Result<(MemberId, MeshStream), String> {
        let address: SocketAddr = address.parse().map_err(|error| format!("{address}: {error}"))?;
        let dialling = async {
            let mut stream = TcpStream::connect(address).await?;
            write_frame(&mut stream, &HandshakeRequest::Join { from: key.member_id() }).await?;
            match read_frame(&mut stream).await? {
                HandshakeResponse::Join { me } => Ok((me, pump(stream, CancellationToken::new()))),
                HandshakeResponse::Stream { .. } => Err(std::io::Error::other("unexpected handshake response")),
            }
        };
        match tokio::time::timeout(HANDSHAKE_DEADLINE, dialling).await {
            Ok(Ok(joined)) => Ok(joined),
            Ok(Err(error)) => Err(format!("{address}: {error}")),
            Err(_) => Err(format!("{address}: no answer")),
        }
    }
}

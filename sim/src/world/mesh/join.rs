//! The dialler of a joining member.

use std::net::SocketAddr;

use async_trait::async_trait;
use revoada::JoinDialer;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;
use revoada_mesh::MeshStream;
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpStream;

use super::{HANDSHAKE_DEADLINE, HandshakeRequest, HandshakeResponse, pump, read_frame, write_frame};

/// `JoinDialer` over simulated TCP.
pub struct SimJoinDialer;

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

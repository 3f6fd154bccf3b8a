//! End-to-end TLS for a join that passes through another member, which must not learn the ticket's secret.

use std::io;
use std::sync::Arc;

use revoada_core::MemberId;
use rustls_pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::identity::Identity;
use crate::quic::tls::{ALPN_JOIN, SERVER_NAME, Tls, member_of};
use crate::stream::MeshStream;

/// First byte of a join stream that is to be passed on: the type of a TLS handshake record.
pub const JOIN_TUNNEL_BYTE: u8 = 0x16;

/// Starts TLS as the joining member, and returns the key that the far end proved. The caller must apply a timeout.
pub async fn open_join_tunnel(identity: &Identity, stream: MeshStream) -> io::Result<(MemberId, MeshStream)> {
    let config = Tls::new(identity).and_then(|tls| tls.stream_client(None, ALPN_JOIN));
    let connector = TlsConnector::from(Arc::new(config.map_err(io::Error::other)?.0));
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    authenticated(connector.connect(name, stream).await?.into())
}

/// Answers [`open_join_tunnel`], and returns the key that the joining member proved. The caller must apply a timeout.
pub async fn accept_join_tunnel(identity: &Identity, stream: MeshStream) -> io::Result<(MemberId, MeshStream)> {
    let config = Tls::new(identity).and_then(|tls| tls.stream_server());
    let acceptor = TlsAcceptor::from(Arc::new(config.map_err(io::Error::other)?));
    authenticated(acceptor.accept(stream).await?.into())
}

fn authenticated(stream: TlsStream<MeshStream>) -> io::Result<(MemberId, MeshStream)> {
    let keys = stream.get_ref().1.peer_certificates();
    let peer = keys.and_then(|keys| member_of(keys.first()?));
    let peer = peer.ok_or_else(|| io::Error::other("no ed25519 key in the handshake"))?;
    Ok((peer, MeshStream::new(stream)))
}

//! The iroh endpoint, reopened when it loses its UDP socket.
//!
//! iroh closes and binds its socket again after a change of the host's interfaces, and gives up if that fails. It does
//! fail while a child process between fork and exec holds the old socket, or while the bound address is gone.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use iroh::endpoint::{AckFrequencyConfig, Incoming, QuicTransportConfig, presets};
use iroh::{Endpoint, RelayMode};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;
use tokio::time::{sleep, timeout};

use crate::wire::ALPN;

/// QUIC flow control window of a connection, which bounds its memory.
const WINDOW_BYTES: u32 = 1 << 20;
/// An ACK costs both ends as much as several data packets. These settings give two or three ACKs per minimum window,
/// and one soon after a pause (draft-ietf-quic-ack-frequency).
const ACK_EVERY_PACKETS: u32 = 18;
const ACK_DELAY: Duration = Duration::from_millis(2);
/// Interval between checks that the port is still bound. An idle endpoint does not notice the loss.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_DEADLINE: Duration = Duration::from_millis(500);

/// An iroh endpoint with the member's key. It uses no relay and no address discovery service.
#[derive(Clone)]
pub struct Socket {
    key: iroh::SecretKey,
    address: SocketAddr,
    /// `None` while the endpoint is closed.
    endpoint: Arc<Mutex<Option<Endpoint>>>,
}

impl Socket {
    /// Binds the endpoint to `address`.
    pub fn bind(key: &SecretKey, mut address: SocketAddr) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            let key = iroh::SecretKey::from_bytes(key.expose_bytes());
            let endpoint = open(key.clone(), address).await?;
            address.set_port(endpoint.bound_sockets().first().map_or(0, SocketAddr::port));
            let endpoint = Arc::new(Mutex::new(Some(endpoint)));
            Ok(Self { key, address, endpoint })
        })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the bound UDP port.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub(crate) fn id(&self) -> MemberId {
        MemberId(*self.key.public().as_bytes())
    }

    pub(crate) fn endpoint(&self) -> io::Result<Endpoint> {
        self.endpoint.lock().clone().ok_or(io::ErrorKind::NetworkDown.into())
    }

    /// Returns the next connection attempt, or `None` if the socket is lost.
    pub(crate) async fn accept(&self) -> Option<Incoming> {
        let endpoint = self.endpoint().ok()?;
        loop {
            match timeout(CHECK_INTERVAL, endpoint.accept()).await {
                Ok(incoming) => return incoming,
                Err(_) if UdpSocket::bind(self.address).is_ok() => return None,
                Err(_) => {}
            }
        }
    }

    /// Replaces the endpoint, retrying until the address can be bound.
    pub(crate) async fn reopen(&self) {
        tracing::warn!(address = %self.address, "the UDP socket for image sharing was lost; binding it again");
        self.close().await;
        loop {
            match open(self.key.clone(), self.address).await {
                Ok(endpoint) => return *self.endpoint.lock() = Some(endpoint),
                Err(error) => tracing::debug!(%error, "failed to bind the socket for image sharing"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(crate) async fn close(&self) {
        let endpoint = self.endpoint.lock().take();
        if let Some(endpoint) = endpoint {
            // Peers that miss the close time out.
            let _ = timeout(CLOSE_DEADLINE, endpoint.close()).await;
        }
    }
}

async fn open(key: iroh::SecretKey, address: SocketAddr) -> io::Result<Endpoint> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(ACK_EVERY_PACKETS.into())
        .max_ack_delay(Some(ACK_DELAY));
    let transport = QuicTransportConfig::builder()
        .receive_window(WINDOW_BYTES.into())
        // A stream that is blocked on the disk must not stall the others.
        .stream_receive_window((WINDOW_BYTES / 2).into())
        .send_window(WINDOW_BYTES.into())
        .congestion_controller_factory(Arc::new(crate::window::Factory))
        .ack_frequency_config(Some(acks))
        .max_concurrent_bidi_streams(32_u32.into())
        .max_concurrent_uni_streams(0_u32.into());
    let builder = Endpoint::builder(presets::Minimal)
        .secret_key(key)
        .relay_mode(RelayMode::Disabled)
        .alpns(vec![ALPN.to_vec()])
        .transport_config(transport.build())
        .clear_ip_transports()
        .bind_addr(address)
        .map_err(io::Error::other)?;
    Box::pin(builder.bind()).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use iroh::{EndpointAddr, TransportAddr};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn lost_endpoint_is_reopened_at_its_port() {
        let bind = async |seed| {
            let key = SecretKey::from_bytes(&[seed; 32]);
            Socket::bind(&key, ([127, 0, 0, 1], 0).into()).await.unwrap()
        };
        let (server, client) = (bind(1).await, bind(2).await);
        let address = EndpointAddr::from_parts(server.key.public(), [TransportAddr::Ip(server.address)]);
        server.endpoint().unwrap().close().await;
        assert!(server.accept().await.is_none());
        timeout(Duration::from_secs(60), server.reopen()).await.unwrap();

        let endpoint = client.endpoint().unwrap();
        let accept = async { server.accept().await.unwrap().await.unwrap() };
        let (accepted, connected) = tokio::join!(accept, endpoint.connect(address, ALPN));
        assert_eq!(accepted.remote_id(), client.key.public());
        assert_eq!(connected.unwrap().remote_id(), server.key.public());
    }
}

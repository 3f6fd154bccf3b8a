//! Outgoing connections: staggered dials to all known addresses of a peer, with its key pinned in each handshake.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, TransportConfig, TransportErrorCode};
use revoada_core::MemberId;

use super::tls::{SERVER_NAME, Tls};
use crate::error::{MeshError, Refusal};

/// Delay between the starts of two attempts.
const STAGGER: Duration = Duration::from_millis(150);
/// Timeout of all attempts together. Shorter than the timeout of `open`.
pub(crate) const DIAL_DEADLINE: Duration = Duration::from_millis(2_700);
/// Maximum number of addresses tried in one dial.
const ATTEMPTS_MAX: usize = 8;
/// Maximum number of times that one dial restarts because the peer got a new address.
const RESTARTS_MAX: u32 = 4;

/// TLS alert number (RFC 8446, 6.2), as carried by QUIC.
const ALERT_NO_APPLICATION_PROTOCOL: u8 = 120;

/// The error for each failed address.
pub(crate) struct DialFailures {
    pub(crate) by_address: Vec<(SocketAddr, MeshError)>,
}

impl DialFailures {
    /// Merges the errors into one, based on the most informative failure.
    pub(crate) fn into_error(self, peer: MemberId) -> MeshError {
        let rank = |error: &MeshError| match error {
            MeshError::Refused { .. } => 0,
            MeshError::Version { .. } => 1,
            MeshError::WrongKey { .. } => 2,
            MeshError::Protocol { .. } | MeshError::Lost { .. } => 3,
            _ => 4,
        };
        let tried: Vec<SocketAddr> = self.by_address.iter().map(|(address, _)| *address).collect();
        let Some((_, best)) = self.by_address.into_iter().min_by_key(|(_, error)| rank(error)) else {
            return MeshError::NoAddress { peer };
        };
        match best {
            MeshError::Refused { .. } | MeshError::Version { .. } => best,
            MeshError::WrongKey { .. } if tried.len() == 1 => best,
            other => MeshError::Unreachable {
                peer,
                tried,
                cause: other.cause(),
            },
        }
    }
}

/// The endpoint and TLS configuration for outgoing connections.
pub(crate) struct Dialler<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) tls: &'a Tls,
    pub(crate) transport: Arc<TransportConfig>,
}

impl Dialler<'_> {
    /// Returns the first connection whose handshake succeeds, and the failures before it.
    pub(crate) async fn dial(
        &self,
        peer: MemberId,
        addresses: &[SocketAddr],
        alpn: &[u8],
    ) -> (Result<Connection, ()>, DialFailures) {
        race(addresses, |address| self.connect(Some(peer), address, alpn)).await
    }

    /// Performs one handshake with one address. Without `expected`, any key is accepted.
    pub(crate) async fn connect(
        &self,
        expected: Option<MemberId>,
        address: SocketAddr,
        alpn: &[u8],
    ) -> Result<Connection, MeshError> {
        let peer = expected.unwrap_or_default();
        let local = |cause: String| MeshError::Lost { peer, cause };
        let (tls, found) = self
            .tls
            .client(expected, alpn)
            .map_err(|error| local(error.to_string()))?;
        let mut config = ClientConfig::new(Arc::new(tls));
        config.transport_config(self.transport.clone());
        let connecting = self
            .endpoint
            .connect_with(config, address, SERVER_NAME)
            .map_err(|error| local(format!("failed to dial {address}: {error}")))?;
        connecting
            .await
            .map_err(|error| handshake_error(expected, address, &found, &error))
    }
}

/// Starts one attempt per address, [`STAGGER`] apart. Returns the first success and the failures before it.
pub(super) async fn race<T, F: Future<Output = Result<T, MeshError>>>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> (Result<T, ()>, DialFailures) {
    let connect = &connect;
    let mut failures = DialFailures { by_address: Vec::new() };
    let mut attempts: FuturesUnordered<_> = addresses
        .iter()
        .take(ATTEMPTS_MAX)
        .enumerate()
        .map(|(index, address)| async move {
            tokio::time::sleep(STAGGER.saturating_mul(u32::try_from(index).unwrap_or(0))).await;
            (*address, connect(*address).await)
        })
        .collect();
    let deadline = tokio::time::sleep(DIAL_DEADLINE);
    tokio::pin!(deadline);
    loop {
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some((_, Ok(connection))) => return (Ok(connection), failures),
                Some((address, Err(error))) => failures.by_address.push((address, error)),
                None => return (Err(()), failures),
            },
            () = &mut deadline => {
                let waited_ms = DIAL_DEADLINE.as_millis() as u64;
                for address in addresses.iter().take(ATTEMPTS_MAX) {
                    if !failures.by_address.iter().any(|(failed, _)| failed == address) {
                        let error = MeshError::Timeout { what: "answer", waited_ms };
                        failures.by_address.push((*address, error));
                    }
                }
                return (Err(()), failures);
            }
        }
    }
}

/// Runs `dial`, and restarts it on a new address, so that attempts at the old addresses do not delay the connection.
/// Returns `None` if `dial` has nothing to try.
pub(super) async fn restarting<D: Future, N: Future<Output = ()>>(
    dial: impl Fn() -> Option<D>,
    new_address: impl Fn() -> N,
) -> Option<D::Output> {
    let mut restarts = 0;
    loop {
        let dialling = dial()?;
        tokio::select! {
            dialled = dialling => return Some(dialled),
            () = new_address(), if restarts < RESTARTS_MAX => restarts += 1,
        }
    }
}

fn handshake_error(
    expected: Option<MemberId>,
    address: SocketAddr,
    found: &OnceLock<MemberId>,
    error: &ConnectionError,
) -> MeshError {
    match (expected, found.get()) {
        (Some(expected), Some(found)) if *found != expected => MeshError::WrongKey {
            address,
            expected,
            found: *found,
        },
        (peer, _) => connection_error(peer.unwrap_or_default(), Some(address), error),
    }
}

/// Converts a QUIC connection error to a mesh error.
pub(crate) fn connection_error(peer: MemberId, address: Option<SocketAddr>, error: &ConnectionError) -> MeshError {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            let reason = printable(&close.reason);
            match Refusal::from_code(close.error_code.into_inner()) {
                Some(refusal) => MeshError::Refused { peer, refusal, reason },
                None => MeshError::Lost {
                    peer,
                    cause: format!("closed by the peer: {reason}"),
                },
            }
        }
        ConnectionError::ConnectionClosed(close) => match address {
            Some(address) if close.error_code == TransportErrorCode::crypto(ALERT_NO_APPLICATION_PROTOCOL) => {
                MeshError::Version {
                    address,
                    detail: "no common protocol".into(),
                }
            }
            _ if close.error_code == TransportErrorCode::CONNECTION_REFUSED => MeshError::Lost {
                peer,
                cause: "the peer is not accepting connections because it is stopping or overloaded".into(),
            },
            _ => MeshError::Lost {
                peer,
                cause: error.to_string(),
            },
        },
        ConnectionError::VersionMismatch => match address {
            Some(address) => MeshError::Version {
                address,
                detail: "no common QUIC version".into(),
            },
            None => MeshError::Lost {
                peer,
                cause: error.to_string(),
            },
        },
        ConnectionError::TimedOut => MeshError::Timeout {
            what: "packet",
            waited_ms: super::transport::IDLE_TIMEOUT.as_millis() as u64,
        },
        ConnectionError::Reset => MeshError::Lost {
            peer,
            cause: "the peer was restarted".into(),
        },
        other => MeshError::Lost {
            peer,
            cause: other.to_string(),
        },
    }
}

/// Sanitizes a peer's text for logs.
pub(super) fn printable(reason: &[u8]) -> String {
    String::from_utf8_lossy(reason)
        .chars()
        .filter(|c| !c.is_control())
        .take(512)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::Notify;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_address_is_dialled_one_stagger_after_it_arrives() {
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connect = |address: SocketAddr| async move {
            if address.port() == 1 {
                std::future::pending::<()>().await;
            }
            Ok::<_, MeshError>(Instant::now())
        };
        let (known, changed) = (Cell::new(1_usize), Notify::new());
        let dialling = restarting(|| Some(race(&addresses[..known.get()], connect)), || changed.notified());
        let announcing = async {
            sleep(Duration::from_millis(500)).await;
            known.set(2);
            changed.notify_one();
            Instant::now()
        };
        let (dialled, announced) = tokio::join!(dialling, announcing);
        let (connected, _) = dialled.unwrap();
        assert_eq!(connected.unwrap() - announced, Duration::from_millis(150));
    }
}

//! Incoming connections. After the TLS handshake, ALPN and membership decide between refusal, the hello exchange and a
//! join.

use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use quinn::{Connection, Endpoint, Incoming, VarInt};
use revoada_core::MemberId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::Inner;
use super::hello::{Side, exchange_hellos};
use super::join::serve_join;
use super::tls::{ALPN_JOIN, ALPN_MESH, peer_of, protocol_of};
use crate::error::{MeshError, Refusal};
use crate::router::is_circuit;
use crate::trust::Standing;

/// Timeout of the TLS handshake, and again of the hello exchange.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);

pub(crate) async fn accept_loop(inner: Arc<Inner>, endpoint: Endpoint) {
    loop {
        let incoming = tokio::select! {
            () = inner.stop.cancelled() => return,
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => incoming,
                None => return,
            },
        };
        let Ok(permit) = inner.handshakes.clone().try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        // Under load, validate the source address with a QUIC retry before spending a signature on it.
        let crowded = inner.handshakes.available_permits() < inner.limits.handshakes_max / 2;
        if crowded && !incoming.remote_address_validated() && incoming.may_retry() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().refuse();
            }
            continue;
        }
        let owner = inner.clone();
        inner.spawn(task::isolated("mesh handshake", async move {
            tokio::select! {
                () = owner.stop.cancelled() => {}
                () = accept_connection(&owner, incoming, permit) => {}
            }
        }));
    }
}

async fn accept_connection(inner: &Arc<Inner>, incoming: Incoming, permit: OwnedSemaphorePermit) {
    let remote = incoming.remote_address();
    let accepted = match is_circuit(remote) {
        true => incoming.accept_with(inner.circuit_server.clone()),
        false => incoming.accept(),
    };
    let connecting = match accepted {
        Ok(connecting) => connecting,
        Err(error) => return debug!(%remote, %error, "QUIC handshake failed"),
    };
    let connection = match tokio::time::timeout(HANDSHAKE_DEADLINE, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%remote, %error, "QUIC handshake failed"),
        Err(_) => return debug!(%remote, "QUIC handshake timed out"),
    };
    let (Some(peer), Some(protocol)) = (peer_of(&connection), protocol_of(&connection)) else {
        return close(&connection, Refusal::Protocol, "no ed25519 key");
    };
    // The rate limit of joins needs a real source address.
    if protocol == ALPN_JOIN && !is_circuit(remote) {
        drop(permit);
        accept_join(inner, connection, peer).await;
    } else if protocol == ALPN_MESH {
        accept_member(inner, connection, peer).await;
        drop(permit);
    } else {
        close(&connection, Refusal::Version, "unknown protocol");
    }
}

async fn accept_member(inner: &Arc<Inner>, connection: Connection, peer: MemberId) {
    let remote = connection.remote_address();
    if peer == inner.me() {
        warn!(%remote, "refused a connection that uses this member's own key; check for a cloned machine");
        return close(
            &connection,
            Refusal::Protocol,
            "both sides have the same key: two members run with one identity",
        );
    }
    if let Err((refusal, reason)) = inner.admission(peer) {
        // A fenced member still gets the hello exchange, which carries the proof of the new epoch.
        if refusal != Refusal::Fenced {
            debug!(peer = %peer.short(), %remote, %refusal, "refused a connection from a key that is not admitted");
            close(&connection, refusal, reason);
            if refusal == Refusal::Unknown {
                inner.trust.on_unknown(peer);
            }
            return;
        }
    }
    let hello = inner.hello();
    let greeting = exchange_hellos(Side::Acceptor, &connection, peer, &hello, &*inner.trust);
    let error = match tokio::time::timeout(HANDSHAKE_DEADLINE, greeting).await {
        Ok(Ok(theirs)) => match inner.establish(&inner.peer(peer), connection, theirs, peer) {
            Ok(()) => return,
            Err(error) => error,
        },
        Ok(Err(error)) => error,
        Err(_) => {
            close(&connection, Refusal::Protocol, "no hello in time");
            MeshError::Timeout {
                what: "hello",
                waited_ms: HANDSHAKE_DEADLINE.as_millis() as u64,
            }
        }
    };
    let lost = matches!(error, MeshError::Lost { .. } | MeshError::Timeout { .. });
    let refused = (inner.trust.standing(peer) == Standing::Admitted && !lost).then(|| inner.peer(peer));
    // After a lost connection, the dialler may simply have preferred another address. A refused one dials again and again.
    if lost || refused.as_ref().is_some_and(|known| !known.is_new_refusal(&error)) {
        debug!(peer = %peer.short(), %remote, %error, "hello exchange with a peer failed");
    } else {
        warn!(peer = %peer.short(), %remote, %error, "hello exchange with a peer failed");
    }
    if let Some(known) = refused {
        known.refused(error);
    }
}

async fn accept_join(inner: &Arc<Inner>, connection: Connection, peer: MemberId) {
    let remote = connection.remote_address();
    if !inner.join_rate.lock().allow(remote.ip(), Instant::now()) {
        return close(
            &connection,
            Refusal::Busy,
            "too many joins from this address, try again in a few seconds",
        );
    }
    let Ok(_place) = inner.join_permits.clone().try_acquire_owned() else {
        return close(&connection, Refusal::Busy, "too many joins at once, try again");
    };
    if let Err(error) = serve_join(connection, peer, inner.joins_in.clone()).await {
        debug!(peer = %peer.short(), %remote, %error, "failed to serve a join connection");
    }
}

fn close(connection: &Connection, refusal: Refusal, reason: &str) {
    connection.close(VarInt::from_u32(refusal.code()), reason.as_bytes());
}

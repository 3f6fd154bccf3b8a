//! UDP routes. Each client address is a flow, with a socket of its own towards one endpoint.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_gateway_config::{Key, Socket};
use foundation::task;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::attempts::Attempts;
use crate::connection::select;
use crate::limits::Permit;
use crate::shared::Shared;
use crate::tables::avoided::Rank;

/// A flow ends after one to two such intervals without a datagram.
const IDLE: Duration = Duration::from_secs(15);
/// Flows per socket. Source addresses can be forged, so flows must not use up the limit of all connections.
const FLOWS_MAX: usize = 8_192;
const DATAGRAM_BYTES_MAX: usize = 64 * 1024;

struct Flow {
    backend: Key,
    endpoint: SocketAddr,
    /// For sending. Unlike tokio's, it needs no readiness event before the first datagram.
    sender: std::net::UdpSocket,
    is_active: AtomicBool,
    has_failed: AtomicBool,
    _permit: Permit,
}

/// Forwards datagrams until the future is dropped.
pub(crate) async fn serve(listener: UdpSocket, socket: Socket, shared: Arc<Shared>) {
    let (listener, mut buffer) = (Arc::new(listener), vec![0; DATAGRAM_BYTES_MAX]);
    let (mut flows, mut replies) = (HashMap::<SocketAddr, Arc<Flow>>::new(), JoinSet::new());
    loop {
        let (length, client) = tokio::select! {
            Ok(received) = listener.recv_from(&mut buffer) => received,
            Some(ended) = replies.join_next() => {
                match ended {
                    // The client's flow has been replaced by one whose task still runs.
                    Ok(client) if flows.get(&client).is_some_and(|flow| Arc::strong_count(flow) > 1) => {}
                    Ok(client) => drop(flows.remove(&client)),
                    // A task that panicked has dropped its reference to the flow.
                    Err(_) => flows.retain(|_, flow| Arc::strong_count(flow) > 1),
                }
                continue;
            }
            else => continue,
        };
        let backend = match flows.get(&client) {
            Some(flow) => must_move(&shared, flow).then(|| Arc::clone(&flow.backend)),
            None if flows.len() < FLOWS_MAX => select_backend(&shared, socket),
            None => None,
        };
        if let Some(backend) = backend
            && let Some((flow, receiver)) = open(&shared, backend, client.ip().to_canonical())
        {
            let replying = reply(Arc::clone(&listener), client, receiver, Arc::clone(&flow));
            task::isolated("gateway UDP flow", replying).spawn_in(&mut replies);
            flows.insert(client, flow);
        }
        if let Some(flow) = flows.get(&client) {
            flow.is_active.store(true, Ordering::Relaxed);
            if flow
                .sender
                .send(&buffer[..length])
                .is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
            {
                flow.has_failed.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// Returns whether the flow's endpoint is unreachable, and its backend has a better one.
fn must_move(shared: &Shared, flow: &Flow) -> bool {
    let ranks = shared.avoided.ranks();
    ranks.of(flow.endpoint) == Rank::Unreachable
        && (shared.tables.load().backends.get(&flow.backend))
            .is_some_and(|backend| ranks.best(backend.endpoints()) < Rank::Unreachable)
}

fn select_backend(shared: &Shared, socket: Socket) -> Option<Key> {
    let tables = shared.tables.load();
    select(&tables, &tables.frontends.get(&socket)?.listener("")?.id, "")?.1
}

fn open(shared: &Shared, key: Key, client: IpAddr) -> Option<(Arc<Flow>, UdpSocket)> {
    let tables = shared.tables.load();
    let backend = tables.backends.get(&key)?;
    let endpoint = Attempts::new(backend, None, &shared.avoided)?.first();
    let any: IpAddr = match endpoint {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let sender = std::net::UdpSocket::bind((any, 0)).ok()?;
    sender
        .connect(endpoint)
        .and_then(|()| sender.set_nonblocking(true))
        .ok()?;
    let receiver = UdpSocket::from_std(sender.try_clone().ok()?).ok()?;
    let flow = Flow {
        backend: key,
        endpoint,
        sender,
        is_active: AtomicBool::new(true),
        has_failed: AtomicBool::new(false),
        _permit: shared.connections.admit(client)?,
    };
    Some((Arc::new(flow), receiver))
}

/// Forwards the endpoint's datagrams. Ends when the flow is idle, the endpoint's port is closed, or the endpoint has
/// stopped answering. The client's next datagram then picks an endpoint again.
async fn reply(listener: Arc<UdpSocket>, client: SocketAddr, receiver: UdpSocket, flow: Arc<Flow>) -> SocketAddr {
    let mut was_answered = false;
    loop {
        match tokio::time::timeout(IDLE, receiver.ready(Interest::READABLE | Interest::ERROR)).await {
            Ok(Ok(ready)) if !ready.is_error() => {
                let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
                match receiver.try_recv_buf(&mut datagram) {
                    Ok(_) => drop(listener.send_to(&datagram, client).await),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                    Err(_) => return client,
                }
                was_answered = true;
            }
            // A flow that never gets replies, such as syslog, stays open while the client sends.
            Err(_)
                if !was_answered
                    && flow.is_active.swap(false, Ordering::Relaxed)
                    && !flow.has_failed.load(Ordering::Relaxed) => {}
            _ => return client,
        }
    }
}

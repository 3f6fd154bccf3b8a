//! TCP and DNS relays between the host's loopback interface and that of a member's network namespace.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of open connections, or pending DNS queries, per relay.
const OPEN_MAX: usize = 4096;
const DNS_DEADLINE: Duration = Duration::from_secs(5);
const DNS_BYTES_MAX: usize = 4096;

/// Relays each connection to `listener` to the stream that `connect` opens.
pub(crate) fn tcp<F>(
    listener: std::net::TcpListener,
    connect: impl Fn() -> F + Send + 'static,
) -> io::Result<AbortOnDropHandle<()>>
where
    F: Future<Output = io::Result<TcpStream>> + Send + 'static,
{
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let relay = async move {
        let mut open = JoinSet::new();
        loop {
            let Ok((mut client, _)) = listener.accept().await else {
                // Out of file descriptors.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            while open.try_join_next().is_some() {}
            let server = connect();
            if open.len() < OPEN_MAX {
                let copy = async move {
                    let mut server = server.await?;
                    client.set_nodelay(true).and(server.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                };
                task::isolated("dev relay connection", copy).spawn_in(&mut open);
            }
        }
    };
    Ok(AbortOnDropHandle::new(task::critical("dev TCP relay", relay).spawn()))
}

/// Relays each DNS query on `socket` to the host's resolver, and the response back.
pub(crate) fn dns(socket: std::net::UdpSocket, resolver: SocketAddr) -> io::Result<AbortOnDropHandle<()>> {
    socket.set_nonblocking(true)?;
    let socket = Arc::new(UdpSocket::from_std(socket)?);
    let any = match resolver {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let relay = async move {
        let mut open = JoinSet::new();
        loop {
            let mut packet = vec![0; DNS_BYTES_MAX];
            let Ok((length, client)) = socket.recv_from(&mut packet).await else {
                continue;
            };
            while open.try_join_next().is_some() {}
            let socket = Arc::clone(&socket);
            let exchange = async move {
                let upstream = UdpSocket::bind(any).await?;
                upstream.connect(resolver).await?;
                upstream.send(&packet[..length]).await?;
                let length = upstream.recv(&mut packet).await?;
                socket.send_to(&packet[..length], client).await
            };
            if open.len() < OPEN_MAX {
                task::isolated("dev DNS query", tokio::time::timeout(DNS_DEADLINE, exchange)).spawn_in(&mut open);
            }
        }
    };
    Ok(AbortOnDropHandle::new(task::critical("dev DNS relay", relay).spawn()))
}

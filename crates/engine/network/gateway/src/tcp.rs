//! TCP socket options, and connections to endpoints.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::STALL_TIMEOUT;

/// Makes the kernel end a connection whose peer is gone, or has stopped reading.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(STALL_TIMEOUT / 2)
        .with_interval(STALL_TIMEOUT / 6);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    stream.set_nodelay(true)
}

/// Connects to an endpoint.
pub async fn connect(endpoint: SocketAddr, deadline: Duration) -> io::Result<TcpStream> {
    let stream = timeout(deadline, TcpStream::connect(endpoint)).await??;
    configure(&stream)?;
    Ok(stream)
}

//! DNS over UDP.
//!
//! Each socket has a thread that blocks on it. A query then costs two system calls and no task, and does not queue
//! behind the member's other work. Only a query that waits for an upstream server becomes a task.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foundation::task::{self, Thread};
use futures_util::FutureExt;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::server::Handler;

/// Size of the receive buffer. A longer query is cut off, and so malformed.
const QUERY_BYTES_MAX: usize = 4096;
/// Delay after a failed receive.
const PAUSE: Duration = Duration::from_millis(10);

/// A socket that is being served. Dropping it stops its thread.
pub(crate) struct Listener {
    socket: Arc<Socket>,
    /// Receives the forwarded queries in flight when the thread ends.
    ended: oneshot::Receiver<JoinSet<()>>,
}

struct Socket {
    udp: UdpSocket,
    handler: Handler,
    is_stopped: AtomicBool,
}

impl Listener {
    /// Starts the thread. Forwarded queries run on the current runtime.
    pub(crate) fn start(udp: UdpSocket, handler: Handler) -> io::Result<Self> {
        let socket = Arc::new(Socket {
            udp,
            handler,
            is_stopped: AtomicBool::new(false),
        });
        let (end, ended) = oneshot::channel();
        let served = Arc::clone(&socket);
        let runtime = Handle::current();
        Thread::critical("dns-udp").spawn(move || {
            let _runtime = runtime.enter();
            // Without a receiver, the tasks are aborted here.
            let _ = end.send(served.serve());
        })?;
        Ok(Self { socket, ended })
    }

    /// Stops serving. The address is free afterwards.
    pub(crate) async fn close(mut self) {
        self.socket.stop();
        if let Ok(mut forwarded) = (&mut self.ended).await {
            forwarded.shutdown().await;
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.socket.stop();
    }
}

impl Socket {
    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        // Linux reports ENOTCONN for an unconnected socket, but still ends its blocking reads.
        let _ = rustix::net::shutdown(&self.udp, Shutdown::Read);
    }

    /// Serves until [`Self::stop`]. Returns the tasks of the forwarded queries, whose number the forwarders limit.
    fn serve(self: Arc<Self>) -> JoinSet<()> {
        let mut forwarded = JoinSet::new();
        let mut buffer = [0; QUERY_BYTES_MAX];
        let mut response = Vec::new();
        loop {
            let received = receive(&self.udp, &mut buffer);
            if self.is_stopped.load(Ordering::Acquire) {
                return forwarded;
            }
            let (query, client) = match received {
                Ok(Some((length, client))) if is_unicast(client) => (&buffer[..length], client),
                Ok(_) => continue,
                Err(error) => {
                    tracing::debug!(%error, "failed to receive a DNS query");
                    std::thread::sleep(PAUSE);
                    continue;
                }
            };
            response.clear();
            let Err(miss) = self.handler.respond_from_cache(query, &mut response) else {
                self.send(&response, client);
                continue;
            };
            let socket = Arc::clone(&self);
            let query = query.to_vec();
            let mut resolving = Box::pin(async move {
                if let Some(response) = socket.handler.respond(query, client, miss).await {
                    socket.send(&response, client);
                }
            });
            // As in a task, a panic fails only this query.
            if AssertUnwindSafe(&mut resolving).catch_unwind().now_or_never().is_none() {
                while forwarded.try_join_next().is_some() {}
                task::isolated("forwarded DNS query", resolving).spawn_in(&mut forwarded);
            }
        }
    }

    /// Drops the response if the send buffer is full, because waiting would delay every other client.
    fn send(&self, response: &[u8], client: SocketAddr) {
        if let Err(error) = rustix::net::sendto(&self.udp, response, SendFlags::DONTWAIT, &client) {
            tracing::debug!(%error, %client, "failed to send a DNS response");
        }
    }
}

/// Waits for a datagram, and returns its length and source. Returns `None` if the socket was shut down. That wake-up
/// has no source, at which `UdpSocket::recv_from` can panic.
fn receive(udp: &UdpSocket, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>> {
    let (length, _, source) = rustix::net::recvfrom(udp, buffer, RecvFlags::empty())?;
    Ok(source.and_then(|source| Some((length, source.try_into().ok()?))))
}

/// Returns whether a response to this source would reach one other socket.
fn is_unicast(client: SocketAddr) -> bool {
    let ip = client.ip();
    client.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && ip != IpAddr::from([u8::MAX; 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_ends_without_a_source_after_a_query_and_a_shutdown() {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = udp.local_addr().unwrap();
        let mut buffer = [0; 16];
        udp.send_to(b"query", address).unwrap();
        assert_eq!(receive(&udp, &mut buffer).unwrap(), Some((5, address)));
        let _ = rustix::net::shutdown(&udp, Shutdown::Read);
        assert_eq!(receive(&udp, &mut buffer).unwrap(), None);
    }
}

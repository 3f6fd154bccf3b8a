//! DNS over TCP (RFC 7766), for responses that are too large for UDP.
//!
//! hickory's own listener accepts unlimited connections, so one pod could exhaust the process's file descriptors. This
//! listener limits connections in total and per client.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::server::Handler;

/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of concurrent connections per client IP.
pub(crate) const CONNECTIONS_PER_CLIENT_MAX: usize = 64;
/// Idle timeout of a connection, and write timeout of a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of a connection's read buffer, which fits several usual queries.
const READ_BYTES: usize = 1024;
/// Size of the length that precedes each message.
const LENGTH_BYTES: usize = 2;
/// Delay after a failed `accept`, such as when file descriptors are exhausted.
const PAUSE: Duration = Duration::from_millis(100);

/// Number of open connections per client IP.
#[derive(Clone, Default)]
struct Clients(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// Permit for one connection, released on drop.
struct Permit {
    clients: Clients,
    client: IpAddr,
}

impl Clients {
    /// Returns a permit, or `None` if a limit is reached.
    fn admit(&self, client: IpAddr) -> Option<Permit> {
        let mut clients = self.0.lock();
        if clients.values().sum::<usize>() >= CONNECTIONS_MAX {
            return None;
        }
        let connections = clients.entry(client).or_default();
        if *connections >= CONNECTIONS_PER_CLIENT_MAX {
            return None;
        }
        *connections += 1;
        Some(Permit {
            clients: self.clone(),
            client,
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut clients = self.clients.0.lock();
        if let Some(connections) = clients.get_mut(&self.client) {
            *connections -= 1;
            if *connections == 0 {
                clients.remove(&self.client);
            }
        }
    }
}

/// Accepts and serves connections. Never returns; dropping the future closes them.
pub(crate) async fn serve(listener: TcpListener, handler: Handler) {
    let (handler, clients) = (Arc::new(handler), Clients::default());
    let mut conversations = JoinSet::new();
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "failed to accept a DNS TCP connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        while conversations.try_join_next().is_some() {}
        // A connection over the limit is closed. The client can retry, or use the truncated UDP response.
        if let Some(permit) = clients.admit(client.ip()) {
            let handler = handler.clone();
            let serving = async move {
                let _permit = permit;
                if let Err(error) = serve_connection(stream, client, &handler).await {
                    tracing::trace!(%error, %client, "DNS TCP connection closed");
                }
            };
            task::isolated("DNS TCP connection", serving).spawn_in(&mut conversations);
        }
    }
}

/// Serves the queries of one connection sequentially, until it closes or times out.
async fn serve_connection(stream: TcpStream, client: SocketAddr, handler: &Handler) -> io::Result<()> {
    // Otherwise the second of two pipelined responses waits for a delayed ACK.
    stream.set_nodelay(true)?;
    let mut stream = BufReader::with_capacity(READ_BYTES, stream);
    loop {
        let query = tokio::time::timeout(IDLE_TIMEOUT, read(&mut stream)).await??;
        let mut answer = vec![0; LENGTH_BYTES];
        if let Err(miss) = handler.respond_from_cache(&query, &mut answer) {
            let response = handler.respond(query, client, miss).await;
            answer.extend(response.ok_or_else(|| io::Error::other("the message is not a query"))?);
        }
        // The encoder stops at 64 KiB.
        let length = u16::try_from(answer.len() - LENGTH_BYTES).map_err(io::Error::other)?;
        answer[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        tokio::time::timeout(IDLE_TIMEOUT, stream.write_all(&answer)).await??;
    }
}

/// Reads one length-prefixed message.
async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_per_client_and_in_total() {
        let clients = Clients::default();
        let greedy: Vec<_> = (0..=CONNECTIONS_PER_CLIENT_MAX)
            .map_while(|_| clients.admit([10, 0, 0, 1].into()))
            .collect();
        assert_eq!(greedy.len(), CONNECTIONS_PER_CLIENT_MAX);
        let other = clients.admit([10, 0, 0, 2].into());
        assert!(other.is_some());
        drop((greedy, other));
        assert!(clients.0.lock().is_empty());
        let crowd = (0..=u16::MAX).map_while(|number| {
            let [high, low] = number.to_be_bytes();
            clients.admit([10, 1, high, low].into())
        });
        assert_eq!(crowd.collect::<Vec<_>>().len(), CONNECTIONS_MAX);
    }
}

//! DNS over TCP (RFC 7766), for responses that are too large for UDP.
//!
//! hickory's own listener accepts unlimited connections, so one pod could exhaust the process's file descriptors. This
//! listener limits connections in total and per client.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use foundation::task;
use hickory_server::net::NetError;
use hickory_server::net::xfer::Protocol;
use hickory_server::proto::op::MessageType;
use hickory_server::proto::rr::Record;
use hickory_server::proto::serialize::binary::BinEncoder;
use hickory_server::server::{Request, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponse;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::server::Handler;

/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of concurrent connections per client IP.
pub(crate) const CONNECTIONS_PER_CLIENT_MAX: usize = 64;
/// Idle timeout of a connection, and write timeout of a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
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
async fn serve_connection(mut stream: TcpStream, client: SocketAddr, handler: &Handler) -> io::Result<()> {
    loop {
        let question = tokio::time::timeout(IDLE_TIMEOUT, read(&mut stream)).await??;
        let request = Request::from_bytes(question, client, Protocol::Tcp).map_err(io::Error::other)?;
        if request.metadata.message_type != MessageType::Query {
            return Err(io::Error::other("the client sent a response instead of a query"));
        }
        let buffer = ResponseBuffer::default();
        handler.respond(&request, buffer.clone()).await;
        let answer = std::mem::take(&mut *buffer.0.lock());
        tokio::time::timeout(IDLE_TIMEOUT, stream.write_all(&answer)).await??;
    }
}

/// Reads one length-prefixed message.
async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Buffer for a length-prefixed response.
#[derive(Clone, Default)]
struct ResponseBuffer(Arc<Mutex<Vec<u8>>>);

#[async_trait]
impl ResponseHandler for ResponseBuffer {
    async fn send_response<'a>(
        &mut self,
        response: MessageResponse<
            '_,
            'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
        >,
    ) -> Result<ResponseInfo, NetError> {
        let mut message = Vec::with_capacity(512);
        let info = response.destructive_emit(&mut BinEncoder::new(&mut message))?;
        // The encoder stops at 64 KiB.
        let length = u16::try_from(message.len()).map_err(|_| NetError::Message("the response is too large"))?;
        let mut buffer = self.0.lock();
        buffer.extend_from_slice(&length.to_be_bytes());
        buffer.extend_from_slice(&message);
        Ok(info)
    }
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

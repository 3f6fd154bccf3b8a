//! The connections of a resolver: plain UDP and TCP, or only TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hickory_server::net::runtime::iocompat::AsyncIoTokioAsStd;
use hickory_server::net::runtime::{RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;

use crate::corefile::Tls;

#[cfg(test)]
mod tests;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens the connections, which the resolver keeps and shares between queries.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    plain: TokioRuntimeProvider,
    tls: Option<Arc<TlsClient>>,
}

struct TlsClient {
    connector: Result<TlsConnector, String>,
    names: Vec<(SocketAddr, ServerName<'static>)>,
    /// The reason that the last connection failed, if it did.
    fault: Mutex<Option<String>>,
}

impl Connector {
    /// The first one that trusts the host's CAs blocks briefly to read them.
    pub(crate) fn new(tls: Option<&Tls>) -> Self {
        let client = |tls: &Tls| TlsClient {
            connector: engenho_http::tls_config(&tls.trust, tls.identity.as_ref())
                .map(|config| TlsConnector::from(Arc::new(config)))
                .map_err(|error| error.to_string()),
            names: tls.servers.clone(),
            fault: Mutex::default(),
        };
        Self {
            plain: TokioRuntimeProvider::default(),
            tls: tls.map(client).map(Arc::new),
        }
    }

    /// Returns the reason that the last TLS connection failed, if it did.
    pub(crate) fn fault(&self) -> Option<String> {
        self.tls.as_ref()?.fault.lock().clone()
    }
}

impl TlsClient {
    async fn handshake(&self, server: SocketAddr, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = self.connector.clone().map_err(io::Error::other)?;
        let known = self.names.iter().find(|(address, _)| *address == server);
        let name = known.map_or_else(|| server.ip().into(), |(_, name)| name.clone());
        tokio::time::timeout(HANDSHAKE_TIMEOUT, connector.connect(name, stream)).await?
    }
}

impl RuntimeProvider for Connector {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = UdpSocket;
    type Tcp = AsyncIoTokioAsStd<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

    fn create_handle(&self) -> TokioHandle {
        self.plain.create_handle()
    }

    fn connect_tcp(
        &self,
        server: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Self::Tcp>> {
        let (connecting, tls) = (self.plain.connect_tcp(server, local, timeout), self.tls.clone());
        Box::pin(async move {
            let Some(tls) = tls else {
                return Ok(AsyncIoTokioAsStd(Either::Left(connecting.await?.0)));
            };
            // The resolver may give up first, and drop this future.
            *tls.fault.lock() = Some(format!("{server}: no response"));
            let connected = match connecting.await {
                Ok(stream) => Box::pin(tls.handshake(server, stream.0)).await,
                Err(error) => Err(error),
            };
            *tls.fault.lock() = connected.as_ref().err().map(|error| format!("{server}: {error}"));
            Ok(AsyncIoTokioAsStd(Either::Right(Box::new(connected?))))
        })
    }

    fn bind_udp(&self, local: SocketAddr, server: SocketAddr) -> BoxFuture<'static, io::Result<UdpSocket>> {
        match self.tls {
            Some(_) => Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into()))),
            None => self.plain.bind_udp(local, server),
        }
    }
}
